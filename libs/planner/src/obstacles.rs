//! Collects what keeps moves from being made, and explains it.

use std::collections::BTreeMap;
use std::fmt;

use loggos_protocol::ids::{BrokerId, TopicPartition};

use crate::plan::{Cause, Obstacle, Reason};

#[derive(Debug, Default)]
pub struct Obstacles(BTreeMap<(Reason, Cause), Obstacle>);

impl Obstacles {
    /// Counts one more partition. Repeated notes of one partition count once if they follow each other.
    pub fn note(
        &mut self,
        reason: Reason,
        cause: Cause,
        partition: TopicPartition,
        broker: Option<BrokerId>,
    ) {
        let new = || Obstacle { reason, cause, partitions: 0, example: None, brokers: Vec::new() };
        let obstacle = self.0.entry((reason, cause)).or_insert_with(new);

        if obstacle.example.as_ref() != Some(&partition) {
            obstacle.partitions += 1;
            obstacle.example = Some(partition);
        }
        if let Some(broker) = broker
            && let Err(position) = obstacle.brokers.binary_search(&broker)
        {
            obstacle.brokers.insert(position, broker);
        }
    }

    pub fn insert(&mut self, obstacle: Obstacle) {
        self.0.insert((obstacle.reason, obstacle.cause), obstacle);
    }

    /// The obstacles, with the highest reason first.
    pub fn into_vec(self) -> Vec<Obstacle> {
        self.0.into_values().collect()
    }
}

impl Cause {
    /// Whether an election or the next report usually removes it.
    pub(crate) fn passes_soon(self) -> bool {
        matches!(self, Self::NoLeader | Self::NoReport)
    }

    /// The one of two causes that is easier to overcome.
    pub(crate) fn or_milder(self, other: Self) -> Self {
        let severity = |cause| match cause {
            Self::NoReport => 0,
            Self::NoLeader => 1,
            Self::BrokersAway | Self::HalfAbsent => 2,
            Self::WouldUndo => 3,
            Self::WouldExpose => 4,
            Self::RepairLimit => 5,
            Self::NoSpace => 6,
            Self::Pinned => 7,
            Self::Unfit => 8,
            Self::TooFewBrokers => 9,
        };
        if severity(other) < severity(self) { other } else { self }
    }
}

impl Obstacle {
    /// Such as "broker 1" or "brokers 1, 2".
    fn named_brokers(&self) -> String {
        let ids: Vec<String> = self.brokers.iter().map(BrokerId::to_string).collect();
        let noun = if ids.len() == 1 { "broker" } else { "brokers" };
        format!("{noun} {}", ids.join(", "))
    }

    /// Writes what can't be done, and for which brokers and partitions.
    fn write_subject(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            Reason::Requested | Reason::TargetGone => f.write_str("Can't move the replicas")?,
            reason => write!(f, "Can't {reason}")?,
        }

        let mut details = Vec::new();
        if !self.brokers.is_empty() {
            details.push(self.named_brokers());
        }
        match (&self.example, self.partitions) {
            (None, _) => {}
            (Some(example), 0 | 1) => details.push(format!("partition {example}")),
            (Some(example), count) => details.push(format!("{count} partitions, such as {example}")),
        }
        if details.is_empty() { Ok(()) } else { write!(f, " ({})", details.join("; ")) }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let brokers = self.named_brokers();
        let explanation = match self.cause {
            Cause::HalfAbsent => {
                return write!(
                    f,
                    "Nothing moves while half of the brokers or more are absent ({brokers}). Start them \
                     again, or run `loggos broker retire ID` for each that is gone for good."
                );
            }
            Cause::BrokersAway if self.reason == Reason::EvenReplicas => {
                return write!(
                    f,
                    "Evening out waits for {brokers}, absent or in maintenance. Start an absent broker \
                     again, and end a maintenance with `loggos broker maintenance ID --end`."
                );
            }
            Cause::BrokersAway => {
                "the brokers that could take a replica are absent or in maintenance. Bring one back, or \
                 start another broker."
            }
            Cause::NoLeader => {
                "a partition without a leader can't be copied. Start a broker that has a replica in sync, or \
                 delete the topic."
            }
            Cause::TooFewBrokers => {
                "no live broker is left for another replica. Start another broker, or lower the replication \
                 factor with `loggos topic reassign`."
            }
            Cause::NoSpace => {
                "no broker that could take a replica has the disk space. Add a broker, enlarge a disk, or \
                 shorten a retention. After raising a disk quota, restart its broker."
            }
            Cause::NoReport => {
                "a broker has not reported its disk or a partition's size. If this lasts, run `loggos \
                 doctor`."
            }
            Cause::Pinned => {
                "the partitions that could move were placed by hand. `loggos topic reassign TOPIC` places a \
                 topic anew."
            }
            Cause::WouldUndo => {
                "that would undo a recent move. It waits for a day, or for `loggos balance --execute`."
            }
            Cause::Unfit => {
                "the brokers that could take a replica lack something that it needs, such as a listener. \
                 `loggos doctor` names it."
            }
            Cause::RepairLimit => {
                "that would fill a disk past 80 %, and enough copies are left for writes. Add a broker, \
                 enlarge a disk, or shorten a retention. `loggos balance --execute` fills disks to 95 %."
            }
            Cause::WouldExpose => {
                "records or writes would then depend on a broker or a rack whose loss they survive now. \
                 `loggos balance --execute` accepts that."
            }
        };
        self.write_subject(f)?;
        write!(f, ": {explanation}")
    }
}

impl std::error::Error for Obstacle {}
