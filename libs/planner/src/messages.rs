//! What clients and a broker's balancer exchange, as JSON in a tagged field.
//!
//! A [`Query`] and its [`Status`] travel in ListPartitionReassignments, which needs Describe on the cluster.
//! A [`Request`] travels in AlterPartitionReassignments, which needs Alter and is audited. A broker that
//! knows the tag repeats it in its response; an older one, and Apache Kafka, ignore it.

use std::collections::BTreeMap;
use std::fmt;

use loggos_protocol::batch::Compression;
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_protocol::kafka::PrivateTag;
use loggos_protocol::tiering::Tagged;
use serde::{Deserialize, Serialize};

use crate::cluster::{Broker, BrokerState};
use crate::plan::{Load, Move, Obstacle, Scope};

pub const TAG: i32 = PrivateTag::Balance as i32;
/// The most moves that a list in a [`Status`] has.
pub const LISTED_MOVES_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Declares a broker's state. It fails for an unknown broker, and for a retirement that can't finish.
    /// `Drained` replaces only `Active`, and `Active` ends any state.
    SetState { broker: BrokerId, state: BrokerState },
    /// Balances once, whatever the mode and without the delay. [`Status::is_requested`] holds until it ends.
    BalanceOnce,
    /// Ends a [`Request::BalanceOnce`] early. The moves in flight complete.
    EndBalanceOnce,
    /// Qualifies the reassignments in the same request. Without it, changes are pinned and not throttled.
    Reassign {
        pin: Pin,
        throttle: Option<u64>,
        /// Whether the user has named the replication factor, also if it stays as it is.
        #[serde(default)]
        sets_factor: bool,
    },
}

/// Whether a reassignment counts as a user's placement by hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pin {
    Set,
    Keep,
    Release,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// Whether to include [`Status::plan`].
    pub with_plan: bool,
    /// Whether to include [`Status::topics`].
    pub with_topics: bool,
}

impl Query {
    pub const WITH_PLAN: Self = Self { with_plan: true, with_topics: false };
    pub const WITH_TOPICS: Self = Self { with_plan: false, with_topics: true };
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// `loggos.balance.mode`.
    pub mode: Scope,
    /// Whether the mode is off only because the cluster was upgraded or imported.
    pub is_off_by_default: bool,
    /// Whether a [`Request::BalanceOnce`] is running.
    pub is_requested: bool,
    pub brokers: BTreeMap<BrokerId, BrokerStatus>,
    /// The first reassignments in progress, whoever began them.
    pub moving: Vec<Progress>,
    pub moving_count: usize,
    /// The bytes that all reassignments in progress have yet to copy.
    pub missing_bytes: u64,
    /// How many moves the next round would begin.
    pub due_count: usize,
    pub pinned_count: usize,
    pub waits: Vec<Wait>,
    pub obstacles: Vec<Obstacle>,
    /// For how long a repair or a reassignment has been due without any progress; 0 if none is.
    pub stalled_ms: u64,
    pub plan: Option<WholePlan>,
    pub unfit: Vec<Unfit>,
    /// The brokers whose replicas the other disks could not all take, if that broker were lost.
    pub unabsorbed: Vec<BrokerId>,
    /// The topics that a command's plan can't treat as plain ones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub topics: BTreeMap<TopicName, TopicTerms>,
}

/// What only brokers know of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicTerms {
    pub grows_to: Option<usize>,
    /// The brokers that must get no replica of it.
    pub unfit: Vec<BrokerId>,
    /// Whether Loggos, and no user, has given it `min.insync.replicas=2`.
    pub has_implied_min_in_sync: bool,
}

/// A live broker that gets no replica of some topics. It prints as a sentence; see [`Unfit::remedy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfit {
    pub broker: BrokerId,
    pub lack: Lack,
    /// One topic that needs what the broker lacks; `None` if all do.
    pub example: Option<TopicName>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lack {
    Listener(String),
    Tier,
    Disk,
    /// A copy to it has timed out.
    Progress,
    /// The brokers have never agreed on a default retention, and its own is shorter.
    Retention,
}

impl Unfit {
    pub fn remedy(&self) -> String {
        let broker = self.broker;
        match &self.lack {
            Lack::Listener(name) => format!("Start broker {broker} with a listener named {name}."),
            Lack::Retention => "Settle the default with the command that `loggos doctor` prints.".to_owned(),
            Lack::Tier => format!("Start broker {broker} with the cluster's --tier."),
            Lack::Disk => format!("Repair or replace the disk of broker {broker}, and restart it."),
            Lack::Progress => {
                format!("See in its log why broker {broker} can't fetch from the others, and restart it.")
            }
        }
    }

    /// What is wrong, with `broker` as the broker's name.
    pub fn sentence(&self, broker: &str) -> String {
        let lack = match &self.lack {
            Lack::Listener(name) => {
                format!("Broker {broker} lacks the listener {name}, and gets no topic that is served on it")
            }
            Lack::Tier => {
                format!("Broker {broker} lacks the tier, so no tiered topic moves to it or from it")
            }
            Lack::Retention => format!("Broker {broker} gets no topic whose retention it would shorten"),
            Lack::Disk => format!("Broker {broker} reports no working disk, and gets no replica"),
            Lack::Progress => {
                format!("A copy to broker {broker} has timed out, so it gets replicas only as a last resort")
            }
        };

        match &self.example {
            Some(topic) => format!("{lack}, such as {topic}."),
            None => format!("{lack}."),
        }
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence(&self.broker.to_string()))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerStatus {
    #[serde(flatten)]
    pub broker: Broker,
    /// With the replicas that are still being copied to it or from it.
    pub load: Load,
    /// The partitions that it leads now.
    pub leads: usize,
    /// The partitions that the broker leads, and that another replica in sync could lead.
    pub transferable_leads: usize,
}

/// A reassignment in progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    #[serde(flatten)]
    pub reassignment: Move,
    pub copied_bytes: u64,
    /// At the rate since this broker first saw the move; `None` until it has advanced.
    pub time_left_ms: Option<u64>,
}

/// All that a [`Request::BalanceOnce`] would do, after the reassignments in progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WholePlan {
    /// The first moves.
    pub moves: Vec<Move>,
    pub move_count: usize,
    pub bytes: u64,
    pub obstacles: Vec<Obstacle>,
    pub load_after: BTreeMap<BrokerId, Load>,
}

/// Something that the balancer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wait {
    /// The set of brokers has changed less than `loggos.balance.delay.ms` ago.
    Delay { left_ms: u64 },
    /// The broker has been absent, or its replicas stalled, for less than `loggos.balance.broker.timeout.ms`.
    Timeout {
        broker: BrokerId,
        left_ms: u64,
        /// Whether some of its replicas could not be rebuilt after that time either.
        #[serde(default)]
        is_irreplaceable: bool,
    },
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Delay { left_ms } => write!(
                f,
                "The set of brokers has changed, so evening out waits another {} s. `loggos balance \
                 --execute` begins now.",
                left_ms.div_ceil(1000)
            ),
            Self::Timeout { broker, is_irreplaceable: true, .. } => write!(
                f,
                "Broker {broker} is absent or doesn't catch up, and the other brokers can't take over all of its \
                 replicas. Start it again, or replace it."
            ),
            Self::Timeout { broker, left_ms, .. } => write!(
                f,
                "Broker {broker} is absent or doesn't catch up, and its replicas are rebuilt elsewhere in {} s. \
                 `loggos broker retire {broker}` begins now.",
                left_ms.div_ceil(1000)
            ),
        }
    }
}

impl Tagged for Request {
    const CODEC: Compression = Compression::None;
}

impl Tagged for Query {
    const CODEC: Compression = Compression::None;
}

impl Tagged for Status {}
