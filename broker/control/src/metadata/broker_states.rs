//! The registry node with operators' instructions to the balancer: each broker's state (active, maintenance,
//! drained or retiring), and the flag of `loggos balance --execute`. All states share one node, so that two
//! concurrent requests to retire a broker can't each count on the other broker staying. The controller also
//! stores the nearly full disks here, because any broker may place a new topic.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_planner::{BrokerState, Disk};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::record::Record;
use loggos_registry::{Op, Registry, RegistryError};
use serde::{Deserialize, Serialize};

pub(super) const NODE: &str = "/brokers/states";
/// How often to try a write. Each conflict is another broker's write, and many brokers may start at once.
const WRITE_ATTEMPTS: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerStates {
    /// The state (maintenance, drained or retiring) of each broker that is not `Active`. This says nothing
    /// about whether a broker is running.
    states: BTreeMap<BrokerId, BrokerState>,
    /// Whether `loggos balance --execute` is running.
    pub is_balance_requested: bool,
    /// The brokers whose disks are nearly full, and which new partitions therefore avoid. The usage figures
    /// are updated only when the set of brokers changes.
    pub nearly_full_disks: BTreeMap<BrokerId, Disk>,
    /// The version of the node that these states were read from; `None` if the node doesn't exist yet.
    #[serde(skip)]
    version: Option<i32>,
}

impl Record for BrokerStates {
    const WHAT: &'static str = "the brokers' states";
}

impl BrokerStates {
    pub fn of(&self, broker: BrokerId) -> BrokerState {
        self.states.get(&broker).copied().unwrap_or_default()
    }

    /// The brokers that are in maintenance, drained or retiring.
    pub fn brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.states.keys().copied()
    }

    pub fn set(&mut self, broker: BrokerId, state: BrokerState) {
        if state == BrokerState::Active {
            self.states.remove(&broker);
        } else {
            self.states.insert(broker, state);
        }
    }

    /// Whether an operator has changed a state, or has requested a run of the balancer, since `earlier`.
    pub fn has_requests_since(&self, earlier: &Self) -> bool {
        let is_newly_requested = self.is_balance_requested && !earlier.is_balance_requested;
        self.states != earlier.states || is_newly_requested
    }

    /// Whether these states were read from a later version of their registry node than `earlier`.
    pub fn is_newer_than(&self, earlier: &Self) -> bool {
        self.version > earlier.version
    }

    #[boxed]
    pub async fn read(registry: &Registry) -> Result<Self, RegistryError> {
        let Some(node) = registry.session().get(NODE).await? else { return Ok(Self::default()) };

        // Treat a corrupt node as empty. An error here would stop all metadata updates on every broker. The
        // next write replaces the node.
        let states = Self::from_bytes(&node.data).unwrap_or_else(|error| {
            tracing::error!(%error, "the brokers' states in the registry are corrupt and ignored");
            Self::default()
        });
        Ok(Self { version: Some(node.version), ..states })
    }

    /// Writes the states, on the condition that the node is unchanged since they were read.
    ///
    /// # Errors
    ///
    /// `Conflict` if the node has changed since.
    #[boxed]
    pub async fn write(&self, registry: &Registry) -> Result<(), RegistryError> {
        let op = match self.version {
            Some(_) => Op::Set { path: NODE.to_owned(), data: self.to_bytes(), version: self.version },
            None => Op::create(NODE.to_owned(), self.to_bytes()),
        };

        match registry.session().multi(&[op]).await {
            Ok(_) => Ok(()),
            Err(error) if matches!(error.root(), RegistryError::Exists | RegistryError::Conflict) => {
                Err(RegistryError::Conflict)
            }
            Err(error) => Err(error),
        }
    }

    /// Resets a starting broker's state to `Active` in two cases. `Drained` always ends with a restart.
    /// `Retiring` ends if the broker starts on a new data directory, so that a new machine that inherits the
    /// broker id takes replicas again.
    #[boxed]
    pub async fn note_start(
        registry: &Registry,
        broker: BrokerId,
        has_new_directory: bool,
    ) -> Result<(), RegistryError> {
        for _ in 0..WRITE_ATTEMPTS {
            let mut states = Self::read(registry).await?;
            let is_outdated = match states.of(broker) {
                BrokerState::Drained => true,
                BrokerState::Retiring => has_new_directory,
                BrokerState::Active | BrokerState::Maintenance => false,
            };
            if !is_outdated {
                return Ok(());
            }

            states.set(broker, BrokerState::Active);
            match states.write(registry).await {
                Err(RegistryError::Conflict) => {}
                written => return written,
            }
        }
        Err(RegistryError::Conflict)
    }
}
