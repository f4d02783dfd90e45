//! Presents a member-run group (a group without a coordinator) to Kafka's tools, as a read-only view of its
//! znodes in the registry.
//!
//! Such a group has no coordinator. Like Kafka's old ZooKeeper consumers, its members register, claim
//! partitions and commit in the registry themselves. The records built here are only shown, so the generation
//! and the timeouts can be placeholders.

use std::time::Instant;

use loggos_protocol::ids::{Generation, MemberId, TopicName};
use loggos_protocol::kafka::consumer_protocol::{self, Partitions};
use loggos_protocol::registry::group::{ConsumerRecord, OffsetRecord};
use loggos_protocol::registry::record::Record;
use loggos_registry::SeenGroup;

use super::config::GroupConfig;
use super::machine::GroupStateMachine;
use super::offsets::committed::OffsetsByPartition;
use super::record::{CONSUMER, HeadRecord, Kind, MemberRecord};

/// The assignment strategy that Kafka's tools show for a group whose members divide the partitions
/// themselves, through the registry.
const STRATEGY: &str = "registry";

/// Presents a member-run group (one without a coordinator, like Kafka's old ZooKeeper consumers) as a classic
/// group, for Kafka's tools. `stored` has the group's znodes.
pub(super) fn as_classic(config: &GroupConfig, stored: &SeenGroup, now: Instant) -> GroupStateMachine {
    let (head, members) = records(stored);
    GroupStateMachine::restore(config, head, members, now)
}

/// Converts the znodes of a group without a coordinator (`stored`) to the group record and member records
/// that a classic group with the same members and assignments would have.
pub(super) fn records(stored: &SeenGroup) -> (HeadRecord, Vec<MemberRecord>) {
    let mut head = HeadRecord::new(Kind::Classic, Generation::new(0));
    head.protocol_type = CONSUMER.to_owned();
    head.protocol = Some(STRATEGY.to_owned());

    let members = stored.members.iter().map(|(id, bytes)| {
        // As in Kafka 0.8, a partition's owner znode holds a consumer thread's name: the member id,
        // optionally followed by `-` and the thread's number.
        let is_member = |owner: &[u8]| {
            let rest = owner.strip_prefix(id.as_str().as_bytes());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(b"-"))
        };
        let mut owned = Partitions::new();
        for ((topic, partition), _) in stored.owners.iter().filter(|(_, owner)| is_member(owner)) {
            owned.entry(topic.clone()).or_default().push(*partition);
        }

        // Leave out invalid topic names. Clients create the owner znodes with any names they like, and the
        // assignment format can't encode an overlong topic name.
        owned.retain(|topic, _| TopicName::is_valid(topic.as_str()));
        member(id, bytes, &owned)
    });
    (head, members.collect())
}

fn member(id: &MemberId, bytes: &[u8], owned: &Partitions) -> MemberRecord {
    let consumer = ConsumerRecord::from_bytes(bytes);
    MemberRecord {
        consumer: consumer.unwrap_or_else(|_| ConsumerRecord::new(Default::default(), "static", -1)),
        id: id.clone(),
        instance: None,
        client_id: id.as_str().to_owned(),
        client_host: String::new(),
        session_timeout_ms: 0,
        rebalance_timeout_ms: 0,
        protocols: Vec::new(),
        assignment: consumer_protocol::write_assignment(owned),
        reconciling: None,
        streams: None,
    }
}

pub(super) fn offsets(stored: &SeenGroup) -> OffsetsByPartition {
    let read = stored.offsets.iter();
    read.filter_map(|(partition, bytes)| Some((partition.clone(), OffsetRecord::read(bytes)?))).collect()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::PartitionId;

    use super::*;

    #[test]
    fn an_owner_node_with_an_overlong_topic_name_is_left_out() {
        let mut stored = SeenGroup::default();
        stored.members.insert(MemberId::new("m"), Vec::new());
        stored.owners.insert((TopicName::new("t".repeat(40_000)), PartitionId::new(0)), b"m-0".to_vec());

        let (_, members) = records(&stored);
        assert_eq!(consumer_protocol::assignment(&members[0].assignment), Some(Partitions::new()));
    }
}
