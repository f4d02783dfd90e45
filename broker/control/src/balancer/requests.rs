//! Operators' requests to the balancer. Any broker writes a request to the registry, where the controller
//! finds it.

use std::time::Duration;

use loggos_boxed::boxed;
use loggos_planner::{BrokerState, Cluster, Presence};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_registry::RegistryError;

use super::{Balancer, REPORT_TIMEOUT};
use crate::controller::AdminError;
use crate::metadata::{BrokerStates, ClusterView};

/// How often to try a write that conflicts with concurrent writes.
const ATTEMPTS: usize = 10;
/// How long a write may take to appear in this broker's view.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);

impl Balancer {
    /// Sets a broker's state, such as retiring or maintenance, and returns once this broker's view shows the
    /// state.
    #[boxed]
    pub async fn set_state(&self, broker: BrokerId, state: BrokerState) -> Result<(), AdminError> {
        self.check_known(broker).await?;

        for _ in 0..ATTEMPTS {
            let before = self.metadata.view().broker_states.clone();
            if !is_change(broker, before.of(broker), state)? {
                return Ok(());
            }

            // Check that the other brokers can take the retiring broker's replicas. No concurrent retirement
            // can invalidate the check: the write below fails if any broker's state has changed since
            // `before`.
            if state == BrokerState::Retiring {
                let survey = self.survey(REPORT_TIMEOUT).await?;
                check_retirement(&survey.decision.cluster, broker)?;
            }

            let mut after = before.clone();
            after.set(broker, state);
            if self.write_states(&after).await? {
                tracing::info!(%broker, %state, "a broker's state has changed");
                return Ok(());
            }
        }
        Err(contended())
    }

    /// Sets or clears the flag of `loggos balance --execute`. While the flag is set, the controller balances
    /// regardless of `loggos.balance.mode` and of the configured delay. The controller clears the flag once
    /// nothing is left to move.
    #[boxed]
    pub async fn set_balance_requested(&self, is_requested: bool) -> Result<(), AdminError> {
        for _ in 0..ATTEMPTS {
            // Write even if the flag already has this value. The write raises the node's version, so a
            // controller that is about to clear the flag for an earlier request fails its conditional write.
            let mut states = self.metadata.view().broker_states.clone();
            states.is_balance_requested = is_requested;
            if self.write_states(&states).await? {
                return Ok(());
            }
        }
        Err(contended())
    }

    /// Writes the brokers' states (active, retiring and so on) if their node is unchanged since they were
    /// read, and waits until this broker's metadata shows a newer version. Returns false if another write
    /// came first.
    pub(super) async fn write_states(&self, states: &BrokerStates) -> Result<bool, RegistryError> {
        let is_written = match states.write(&self.registry).await {
            Ok(()) => true,
            Err(RegistryError::Conflict) => false,
            Err(error) => return Err(error),
        };

        let is_newer = |view: &ClusterView| view.broker_states.is_newer_than(states);
        self.metadata.wait_for(VIEW_TIMEOUT, is_newer).await;
        Ok(is_written)
    }

    async fn check_known(&self, broker: BrokerId) -> Result<(), AdminError> {
        let view = self.metadata.view();
        if view.brokers.contains_key(&broker) || view.replica_counts.contains_key(&broker) {
            return Ok(());
        }
        // A stopped broker without replicas isn't in the metadata view. But every broker that has ever
        // registered has a persistent node in the registry, so look for that node.
        if self.registry.session().get_latest(&path::lives(broker)).await?.is_some() {
            return Ok(());
        }

        let message = format!("The cluster has never had a broker {broker}; see `loggos broker list`.");
        Err(AdminError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, message))
    }
}

/// Whether a request for the state `requested` changes the `current` state of `broker`. Fails if the change
/// isn't allowed.
fn is_change(broker: BrokerId, current: BrokerState, requested: BrokerState) -> Result<bool, AdminError> {
    match (current, requested) {
        // Refuse maintenance for a retiring broker, because ending the maintenance would end the retirement
        // too.
        (BrokerState::Retiring, BrokerState::Maintenance) => {
            let message =
                format!("Broker {broker} is retiring; `loggos broker retire {broker} --cancel` ends that.");
            Err(AdminError::new(ErrorCode::INVALID_REQUEST, message))
        }
        // `loggos broker drain` changes the state only of an active broker. The state `Drained` is reset when
        // the broker restarts, so it must not replace `Retiring` or `Maintenance`, which have to survive a
        // restart.
        (_, BrokerState::Drained) => Ok(current == BrokerState::Active),
        _ => Ok(current != requested),
    }
}

fn check_retirement(cluster: &Cluster, broker: BrokerId) -> Result<(), AdminError> {
    let refusal = |why: String| {
        AdminError::new(ErrorCode::INVALID_REQUEST, format!("Broker {broker} can't retire. {why}"))
    };

    let has_successor = cluster.brokers.iter().any(|(id, other)| {
        *id != broker && other.presence == Presence::Live && other.state != BrokerState::Retiring
    });
    if !has_successor {
        return Err(refusal("No other broker would be left; start another server first.".to_owned()));
    }
    loggos_planner::check_retirement(cluster, broker).map_err(|obstacle| refusal(obstacle.to_string()))
}

fn contended() -> AdminError {
    AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "others kept changing the brokers' states; try again")
}
