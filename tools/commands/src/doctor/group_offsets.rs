//! The check of the brokers that are near their limit of committed offsets.

use std::collections::BTreeMap;

use loggos_config::offset_usage::USUAL_OFFSET_BYTES;
use loggos_config::offsets_limit;
use loggos_inspect::model::hosts::Hosts;
use loggos_inspect::model::humanize::{bytes, count};
use loggos_inspect::{Inspector, Kind};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::printable::shell_word;

use super::check::Check;

/// From this part of its limit, a broker is about to refuse new offsets.
const NEAR_LIMIT_PERCENT: usize = 80;

pub async fn checks(inspector: &Inspector, hosts: &Hosts) -> Vec<Check> {
    let mut near: BTreeMap<BrokerId, (usize, usize)> = inspector.group_offsets();
    near.retain(|_, usage| is_near(*usage));
    let Some(most) = near.values().map(|(offsets, limit)| *offsets.max(limit)).max() else {
        return Vec::new();
    };

    let doubled = most.saturating_mul(2 * offsets_limit::divisor(inspector.metadata.brokers.len()));
    let cleanup = cleanup(inspector.commonest_group_prefix().await);
    let memory = inspector.group_offset_bytes();

    let check = |(broker, (offsets, limit)): (BrokerId, (usize, usize))| {
        let finding = format!(
            "the groups of broker {} have {offsets} offsets; at {limit}, the commits of new groups are refused",
            hosts.broker(broker)
        );

        let remedy = match memory.get(&broker) {
            // A limit that is set would ignore the memory, and a server that runs out fails at each start.
            Some(&(held, allowed)) if is_near((held, allowed)) => format!(
                "{cleanup}. Or give the servers more memory, since these offsets take {} of the {} that fit. \
                 An external ZooKeeper reports no memory, so there set loggos.group.offsets.max to what fits",
                bytes(held as f64),
                bytes(allowed as f64)
            ),
            // Raising the limit comes first, because it loses nothing.
            reported => format!(
                "run `loggos config set loggos.group.offsets.max={}`; each offset takes {} bytes of memory on \
                 every coordination server. Then {cleanup}",
                doubled.min(i32::MAX as usize),
                reported.and_then(|(held, _)| held.checked_div(offsets)).unwrap_or(USUAL_OFFSET_BYTES)
            ),
        };
        Check::warning(Kind::GroupOffsets, finding, &remedy)
    };
    near.into_iter().map(check).collect()
}

fn is_near((held, limit): (usize, usize)) -> bool {
    held.saturating_mul(100) >= limit.saturating_mul(NEAR_LIMIT_PERCENT)
}

/// How to find the groups that could be deleted.
fn cleanup(commonest_prefix: Option<(String, usize)>) -> String {
    let Some((prefix, groups)) = commonest_prefix else {
        return "look for unused groups with `loggos group list`".to_owned();
    };

    let end_of_options = if prefix.starts_with('-') { "-- " } else { "" };
    format!(
        "see which of the {} without members that are named alike could go: `loggos group delete --dry-run \
         --prefix {end_of_options}{}`",
        count(groups, "group"),
        shell_word(&prefix)
    )
}
