//! The value of `leader.replication.throttled.replicas` and its twin for followers (KIP-73).

use std::collections::BTreeSet;

use loggos_protocol::ids::{BrokerId, PartitionId};

/// The replicas that a topic's `*.replication.throttled.replicas` names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Throttled {
    /// None.
    #[default]
    None,
    /// All of them.
    All,
    /// These.
    These(BTreeSet<(PartitionId, BrokerId)>),
}

impl Throttled {
    /// From `*`, or `PARTITION:BROKER` separated by commas; what can't be read names nothing.
    pub fn parse(text: &str) -> Self {
        if text.trim() == "*" {
            return Self::All;
        }
        let pairs = text.split(',').filter_map(|pair| {
            let (partition, broker) = pair.trim().split_once(':')?;
            Some((PartitionId::new(partition.parse().ok()?), BrokerId::new(broker.parse().ok()?)))
        });
        let these: BTreeSet<_> = pairs.collect();
        if these.is_empty() { Self::None } else { Self::These(these) }
    }

    /// Whether it names this replica.
    pub fn names(&self, partition: PartitionId, broker: BrokerId) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::These(these) => these.contains(&(partition, broker)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_names_replicas_or_all_or_none() {
        let (one, two) = (PartitionId::new(1), BrokerId::new(2));
        assert!(Throttled::parse("*").names(one, two));
        assert!(Throttled::parse("0:1, 1:2").names(one, two));
        assert!(!Throttled::parse("0:1,1:3").names(one, two));
        assert_eq!(Throttled::parse(""), Throttled::None);
        assert_eq!(Throttled::parse("nonsense"), Throttled::None);
    }
}
