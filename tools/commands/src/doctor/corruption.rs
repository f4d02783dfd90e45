//! Checks of the offsets that corruption has cost a replica. Giving them up is offered only if no other
//! replica can have them.

use std::collections::BTreeMap;

use loggos_client::metadata::Metadata;
use loggos_inspect::model::hosts::Hosts;
use loggos_inspect::{Inspector, Kind};
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::corruption::{MISSING_TAG, MissingOffsets};
use loggos_protocol::kafka::messages::DescribeLogDirsRequest;
use loggos_protocol::printable::shell_word;

use super::check::Check;

pub async fn missing_offsets(inspector: &Inspector, broker: BrokerId) -> Option<Vec<MissingOffsets>> {
    if inspector.lacks_cluster_permission(Operation::Describe) {
        return None;
    }

    let request = DescribeLogDirsRequest::default()
        .with_topics(Some(Vec::new()))
        .with_unknown_tagged_field(MISSING_TAG, bytes::Bytes::new());
    let response = inspector.send(broker, &request).await?;
    MissingOffsets::decode(response.results.first()?.unknown_tagged_fields.get(&MISSING_TAG)?)
}

/// One check for each range of offsets, however many brokers lack it.
pub fn checks(missing: &[(BrokerId, MissingOffsets)], metadata: &Metadata, hosts: &Hosts) -> Vec<Check> {
    let mut ranges: BTreeMap<_, (&MissingOffsets, Vec<BrokerId>)> = BTreeMap::new();
    for (broker, hole) in missing {
        let key = (&hole.topic, hole.partition, hole.first, hole.next);
        ranges.entry(key).or_insert_with(|| (hole, Vec::new())).1.push(*broker);
    }

    let mut checks = Vec::new();
    for (hole, brokers) in ranges.into_values() {
        let MissingOffsets { topic, partition, first, next, .. } = hole;
        let finding = format!(
            "offsets {first} to {} of {topic}-{partition} are corrupt or missing on broker {}",
            next.plus(-1),
            hosts.brokers(&brokers)
        );
        checks.push(Check::error(Kind::Corruption, finding, &remedy(hole, missing, metadata, hosts)));
    }
    checks
}

fn remedy(
    hole: &MissingOffsets,
    missing: &[(BrokerId, MissingOffsets)],
    metadata: &Metadata,
    hosts: &Hosts,
) -> String {
    let overlaps = |other: &MissingOffsets| {
        (&other.topic, other.partition) == (&hole.topic, hole.partition)
            && other.first < hole.next
            && hole.first < other.next
    };
    let lacks_them = |id: &BrokerId| missing.iter().any(|(broker, other)| broker == id && overlaps(other));

    let partition = metadata.topics.get(&hole.topic).and_then(|topic| topic.partitions.get(&hole.partition));
    let (replicas, isr) = partition.map_or((&[][..], &[][..]), |known| (&known.replicas[..], &known.isr[..]));
    let is_live = |id: &BrokerId| metadata.brokers.contains_key(id);

    let holders = Vec::from_iter(isr.iter().copied().filter(|id| is_live(id) && !lacks_them(id)));
    if !holders.is_empty() {
        return format!(
            "wait: broker {} has them, and they are copied from there; if this lasts, see the brokers' logs",
            hosts.brokers(&holders)
        );
    }

    let stopped = Vec::from_iter(replicas.iter().copied().filter(|id| !is_live(id)));
    if !stopped.is_empty() {
        return format!(
            "start broker {}, which may have them; if it is gone for good, see Corruption in \
             docs/guides/troubleshooting.md",
            hosts.brokers(&stopped)
        );
    }

    // A follower may have copied them long ago, or be out of sync because it can't get past the hole.
    let lagging = Vec::from_iter(replicas.iter().copied().filter(|id| !lacks_them(id)));
    if !lagging.is_empty() {
        return format!(
            "broker {} is out of sync, but may have them: repair its other faults, and let it catch up; if \
             it can't get past these offsets, see Corruption in docs/guides/troubleshooting.md",
            hosts.brokers(&lagging)
        );
    }

    let topic = shell_word(hole.topic.as_str());
    format!(
        "no replica has them. If the kernel's log shows I/O errors, bring the device back. Or move consumers to \
         offset {}. Or give them up for good with `loggos topic alter {topic} --config \
         unclean.leader.election.enable=true`, and once this finding has gone, run `loggos topic alter {topic} \
         --delete-config unclean.leader.election.enable`",
        hole.next
    )
}
