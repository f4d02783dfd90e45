//! The value of `{leader,follower}.replication.throttled.replicas` (KIP-73).

use std::collections::BTreeSet;

use loggos_protocol::ids::{BrokerId, PartitionId};

use crate::typed::ConfigValue;

/// The replicas that a topic's `*.replication.throttled.replicas` names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// No replica is throttled.
    #[default]
    None,
    /// All of the topic's replicas are throttled.
    All,
    /// The listed replicas are throttled.
    These(BTreeSet<(PartitionId, BrokerId)>),
}

impl ConfigValue for ThrottledReplicas {
    /// Skips malformed items.
    fn parse(text: &str) -> Option<Self> {
        if text.trim() == "*" {
            return Some(Self::All);
        }

        let pairs = text.split(',').filter_map(|pair| {
            let (partition, broker) = pair.trim().split_once(':')?;
            Some((PartitionId::new(partition.parse().ok()?), BrokerId::new(broker.parse().ok()?)))
        });
        let these: BTreeSet<_> = pairs.collect();
        Some(if these.is_empty() { Self::None } else { Self::These(these) })
    }
}

impl ThrottledReplicas {
    /// Whether this replica is throttled.
    pub fn contains(&self, partition: PartitionId, broker: BrokerId) -> bool {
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
        let one = PartitionId::new(1);
        let two = BrokerId::new(2);
        assert!(ThrottledReplicas::parse("*").unwrap().contains(one, two));
        assert!(ThrottledReplicas::parse("0:1, 1:2").unwrap().contains(one, two));
        assert!(!ThrottledReplicas::parse("0:1,1:3").unwrap().contains(one, two));
        assert_eq!(ThrottledReplicas::parse(""), Some(ThrottledReplicas::None));
        assert_eq!(ThrottledReplicas::parse("nonsense"), Some(ThrottledReplicas::None));
    }
}
