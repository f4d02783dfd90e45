//! Executes the reassignments that spread a topic or drain brokers. `loggos-planner` chooses them on the
//! client's side, so they work without a balancer too.
//!
//! The balancer is the part of Loggos' brokers that moves replicas by itself. A pin tells it that a user has
//! chosen a partition's replicas. Pins and throttles travel in a tagged field of AlterPartitionReassignments,
//! so brokers without a balancer get the request untagged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::ProgressBar;
use loggos_boxed::boxed;
use loggos_client::admin::{Admin, Election, Outcome};
use loggos_planner::messages::Pin;
use loggos_planner::{BrokerState, Cause, Move, Obstacle, REPLICAS};
use loggos_protocol::ids::{BrokerId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::exit::Failure;
use tokio::time::sleep;

use crate::balancer::Balancer;
pub use crate::balancer::Moves;
use crate::blind_spots::HiddenReplicas;
use crate::inspector::Inspector;
use crate::layout::Layout;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A topic's current and target replicas.
pub struct ReassignPlan {
    /// All replica lists, once the reassignments in progress have completed.
    pub current: Moves,
    /// The replica lists that change.
    pub moves: Moves,
    /// The partitions that are being reassigned already.
    pub moving: BTreeSet<TopicPartition>,
    /// What the brokers change in the topic's configs, as a sentence.
    pub config_change: Option<&'static str>,
    pin: Pin,
    throttle: Option<u64>,
    sets_factor: bool,
    has_balancer: bool,
}

impl ReassignPlan {
    /// Plans to spread a topic over `brokers`, which pins it; or over all if none is named, which releases
    /// its pins. The brokers end `throttle`, in bytes per second, with the topic's last move.
    #[boxed]
    pub async fn new(
        admin: &Admin,
        name: &TopicName,
        brokers: &[i32],
        factor: Option<usize>,
        throttle: Option<u64>,
    ) -> Result<Self, Failure> {
        admin.describe_topic(name).await?;
        let layout = Layout::read(admin).await?;

        let brokers: BTreeSet<BrokerId> = brokers.iter().copied().map(BrokerId::new).collect();
        // A stopped broker may keep its replicas.
        let has_replica = |broker: &BrokerId| {
            layout
                .partitions()
                .any(|(id, partition)| id.topic == *name && partition.replicas.contains(broker))
        };
        if let Some(dead) = brokers.iter().find(|broker| !layout.is_live(**broker) && !has_replica(broker)) {
            return Err(Failure::Usage(format!("--brokers: broker {dead} is not there")));
        }
        if throttle.is_some() && layout.status.is_none() {
            return Err(Failure::usage(
                "--throttle needs a balancer, which this cluster lacks: set Kafka's *.replication.throttled.* \
                 configs instead",
            ));
        }

        let brokers = Vec::from_iter(brokers);
        let planned = loggos_planner::spread_topic(&layout.cluster, name, &brokers, factor);
        let planned = planned.map_err(|obstacle| spread_failure(&layout, &brokers, &obstacle))?;

        let mut current = Moves::new();
        let mut moving = BTreeSet::new();
        for (id, partition) in layout.partitions().filter(|(id, _)| id.topic == *name) {
            if partition.is_reassigning() {
                moving.insert(id.clone());
            }
            current.insert(id, partition.target().to_vec());
        }

        let mut moves = targets(planned);
        moves.retain(|id, replicas| current.get(id) != Some(replicas));
        let pin = if brokers.is_empty() { Pin::Release } else { Pin::Set };

        let is_lowered = factor.is_some_and(|factor| factor < REPLICAS);
        let terms = layout.status.as_ref().and_then(|status| status.topics.get(name));
        let config_change = (is_lowered && terms.is_some_and(|terms| terms.has_implied_min_in_sync))
            .then_some(
                "the implied min.insync.replicas=2 is removed, so acks=all can succeed with a single copy",
            );

        Ok(Self {
            current,
            moves,
            moving,
            config_change,
            pin,
            throttle,
            sets_factor: factor.is_some(),
            has_balancer: layout.status.is_some(),
        })
    }

    /// Starts the reassignments, without waiting for them.
    #[boxed]
    pub async fn start(&self, admin: &Admin) -> Result<(), Failure> {
        if !self.has_balancer {
            return start_untagged(admin, &self.moves).await;
        }

        // The pin and the throttle apply only to the partitions that the request names.
        let mut all = self.current.clone();
        all.extend(self.moves.clone());
        Ok(Balancer::any(admin.cluster()).reassign(&all, self.pin, self.throttle, self.sets_factor).await?)
    }

    /// Executes the plan, and waits for it and for the topic's earlier reassignments.
    #[boxed]
    pub async fn run(&self, admin: &Admin) -> Result<(), Failure> {
        self.start(admin).await?;

        let awaited = self.moves.keys().chain(&self.moving).cloned().collect();
        wait(admin, &awaited).await
    }
}

fn spread_failure(layout: &Layout, named: &[BrokerId], obstacle: &Obstacle) -> Failure {
    if obstacle.cause != Cause::TooFewBrokers {
        return Failure::failed(obstacle);
    }

    let is_target = |id: BrokerId, state: BrokerState| {
        if named.is_empty() {
            layout.is_live(id) && state == BrokerState::Active
        } else {
            named.contains(&id)
        }
    };
    let count = layout.cluster.brokers.iter().filter(|(id, broker)| is_target(**id, broker.state)).count();
    Failure::Usage(format!("{count} brokers can't hold so many copies of each partition"))
}

fn targets(planned: Vec<Move>) -> Moves {
    planned.into_iter().map(|planned| (planned.partition, planned.to)).collect()
}

/// Cancels a topic's reassignments, and returns how many there were.
#[boxed]
pub async fn cancel(admin: &Admin, topic: &TopicName) -> Result<usize, Failure> {
    let moving = admin.reassignments().await?.into_keys().filter(|id| id.topic == *topic);
    let cancellations: BTreeMap<_, _> = moving.map(|id| (id, None)).collect();
    if !cancellations.is_empty() {
        check_outcomes(&admin.reassign(&cancellations).await?)?;
    }
    Ok(cancellations.len())
}

/// Starts reassignments on brokers without a balancer.
async fn start_untagged(admin: &Admin, moves: &Moves) -> Result<(), Failure> {
    if moves.is_empty() {
        return Ok(());
    }
    let moves = moves.iter().map(|(id, replicas)| (id.clone(), Some(replicas.clone()))).collect();
    check_outcomes(&admin.reassign(&moves).await?)
}

/// Fails with the error of the first partition that has one.
fn check_outcomes(outcomes: &[Outcome]) -> Result<(), Failure> {
    match outcomes.iter().find(|outcome| !outcome.code.is_none()) {
        None => Ok(()),
        Some(failed) => {
            let why = failed.message.clone().unwrap_or_else(|| format!("{:?}", failed.code));
            Err(Failure::Failed(format!("{}: {why}", failed.partition)))
        }
    }
}

/// Waits until none of `partitions` is being reassigned.
async fn wait(admin: &Admin, partitions: &BTreeSet<TopicPartition>) -> Result<(), Failure> {
    let bar = loggos_runtime::progress::bytes(0);
    loop {
        let moving = admin.reassignments().await?;
        if !moving.keys().any(|partition| partitions.contains(partition)) {
            return Ok(());
        }
        if !bar.is_hidden() {
            draw(&bar, admin).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Shows the progress of all moves, since they share the brokers. A finished one stays in the total.
async fn draw(bar: &ProgressBar, admin: &Admin) {
    let Ok(inspector) = Inspector::begin(admin.cluster(), POLL_INTERVAL, Default::default()).await else {
        return;
    };
    let Some(moves) = inspector.moves().await else { return };
    let Some(bytes) = moves.bytes else { return };
    let Some(missing_bytes) = moves.missing_bytes else { return };

    let total = bar.length().unwrap_or(0).max(bytes.unsigned_abs());
    bar.set_length(total);
    bar.set_position(total.saturating_sub(missing_bytes.unsigned_abs()));
    bar.set_message(format!("({} moving)", moves.partitions));
}

/// Refuses to drain brokers unless the user sees all their replicas. A plan would leave the others behind.
#[boxed]
pub async fn require_visible_replicas(admin: &Admin, brokers: &[BrokerId]) -> Result<(), Failure> {
    if brokers.is_empty() {
        return Ok(());
    }

    let hidden = HiddenReplicas::of(admin.cluster()).await?;
    let Some(caveat) = brokers.iter().find_map(|id| hidden.caveat(Some(*id))) else { return Ok(()) };
    Err(Failure::Failed(format!(
        "can't drain: {caveat}. Run it as a user who may describe all topics, or use `loggos broker \
         maintenance` or `loggos broker retire`, which need no rights on topics"
    )))
}

/// The reassignments and elections that drain brokers.
pub struct DrainPlan {
    pub moves: Moves,
    /// The partitions that get another leader.
    pub led: Vec<TopicPartition>,
    /// The reassignments to wait for, including earlier ones.
    awaited: BTreeSet<TopicPartition>,
    brokers: Vec<BrokerId>,
    with_replicas: bool,
    has_balancer: bool,
}

impl DrainPlan {
    /// Plans to move a broker's leadership away, and its replicas too if `with_replicas`.
    #[boxed]
    pub async fn new(admin: &Admin, id: BrokerId, with_replicas: bool) -> Result<Self, Failure> {
        let layout = Layout::read(admin).await?;
        require_visible_replicas(admin, &[id]).await?;
        if !layout.cluster.brokers.contains_key(&id) {
            return Err(Failure::Failed(format!("broker {id} is not there, and holds no replica")));
        }

        if with_replicas {
            return Self::emptying(&layout, &[id]);
        }
        let planned = loggos_planner::drain_leaders(&layout.cluster, id);
        Ok(Self::of_moves(&layout, &[id], planned, false))
    }

    /// Plans to move all replicas off `brokers`, which may be absent. Check
    /// [`require_visible_replicas`] first.
    pub fn emptying(layout: &Layout, brokers: &[BrokerId]) -> Result<Self, Failure> {
        match loggos_planner::drain_replicas(&layout.cluster, brokers) {
            Ok(planned) => Ok(Self::of_moves(layout, brokers, planned, true)),
            Err(Obstacle { cause: Cause::TooFewBrokers, example: Some(partition), .. }) => {
                Err(Failure::Usage(format!("{partition}: no live broker is left for another replica")))
            }
            Err(obstacle) => Err(Failure::failed(obstacle)),
        }
    }

    fn of_moves(layout: &Layout, brokers: &[BrokerId], planned: Vec<Move>, with_replicas: bool) -> Self {
        let moves = targets(planned);
        let mut awaited: BTreeSet<TopicPartition> = moves.keys().cloned().collect();
        let mut led = Vec::new();

        for (id, partition) in layout.partitions() {
            let mut successors = partition.isr.iter().chain(&partition.adding);
            let is_led = partition.leader.is_some_and(|leader| brokers.contains(&leader))
                && successors.any(|other| !brokers.contains(other));
            let is_leaving = with_replicas && partition.removing.iter().any(|other| brokers.contains(other));

            // A replica that an earlier reassignment is still copying can't become leader.
            if partition.is_reassigning() && (is_led || is_leaving) {
                awaited.insert(id.clone());
            }
            if is_led {
                led.push(id);
            }
        }

        let has_balancer = layout.status.is_some();
        Self { moves, led, awaited, brokers: brokers.to_vec(), with_replicas, has_balancer }
    }

    /// Whether [`DrainPlan::mark_drained`] has a balancer to tell.
    pub const fn marks_drained(&self) -> bool {
        self.has_balancer
    }

    /// Keeps the balancer from moving anything to the brokers until they restart. During an upgrade that is
    /// refused, and the balancer moves nothing anyway.
    #[boxed]
    pub async fn mark_drained(&self, admin: &Admin) -> Result<(), Failure> {
        if !self.has_balancer {
            return Ok(());
        }

        for broker in &self.brokers {
            match Balancer::any(admin.cluster()).set_state(*broker, BrokerState::Drained).await {
                Err(error) if error.code() == Some(ErrorCode::UNSUPPORTED_VERSION) => return Ok(()),
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// Starts the reassignments, without waiting for them.
    #[boxed]
    pub async fn start(&self, admin: &Admin) -> Result<(), Failure> {
        if !self.has_balancer || self.moves.is_empty() {
            return start_untagged(admin, &self.moves).await;
        }
        Ok(Balancer::any(admin.cluster()).reassign(&self.moves, Pin::Keep, None, false).await?)
    }

    /// Executes the plan, and waits until it has completed.
    #[boxed]
    pub async fn run(&self, admin: &Admin) -> Result<(), Failure> {
        self.start(admin).await?;
        wait(admin, &self.awaited).await?;

        // Removing a replica elects a new leader; a demotion needs an explicit election.
        if !self.with_replicas && !self.led.is_empty() {
            elect(admin, &self.led, Election::Preferred).await?;
        }
        Ok(())
    }
}

/// Triggers leader elections. One that is no longer needed is no failure.
#[boxed]
pub async fn elect(admin: &Admin, partitions: &[TopicPartition], election: Election) -> Result<(), Failure> {
    let mut outcomes = admin.elect_leaders(partitions, election).await?;
    outcomes.retain(|outcome| outcome.code != ErrorCode::ELECTION_NOT_NEEDED);
    check_outcomes(&outcomes)
}
