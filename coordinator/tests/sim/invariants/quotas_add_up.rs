//! I24: what a quota says of a subtree is what a walk counts there, however it changed: by a client, in a multi that came
//! to nothing, by a session's end, or by a snapshot.
//!
//! Source: ZooKeeper's "Quotas" (Administrator's Guide).

use loggos_coordinator::paxos::ballot::Slot;
use loggos_coordinator::tree::Tree;

use super::{DIGESTS_EVERY as EVERY, Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::workload::{LIMITED, quota};

/// Each slot is looked at once.
#[derive(Default)]
pub struct Rule {
    upto: Slot,
}

/// Nodes and bytes of data from `path` down.
fn count(tree: &Tree, path: &str) -> (usize, i32) {
    let Some(stat) = tree.stat(path) else { return (0, 0) };
    let (children, _) = tree.children(path, &[]).unwrap_or_default();
    children
        .iter()
        .map(|name| count(tree, &format!("{path}/{name}")))
        .fold((1, stat.data_length), |(nodes, bytes), (more_nodes, more_bytes)| {
            (nodes + more_nodes, bytes + more_bytes)
        })
}

fn adds_up(tree: &Tree, limited: &str) -> Result<(), String> {
    let kept = |name| tree.get_data(&quota(limited, name), &[]);
    let (Ok(_), Ok((said, _))) = (kept("zookeeper_limits"), kept("zookeeper_stats")) else { return Ok(()) };
    let (nodes, bytes) = count(tree, limited);
    let counted = format!("count={nodes},bytes={bytes}");
    ensure(said.as_deref() == Some(counted.as_bytes()), || {
        format!("the quota of {limited} says {said:?}, and there is {counted}")
    })
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I24 quotas add up"
    }

    fn check(&mut self, _: &Facts, seen: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied { slot, replica, .. } = seen else { return Ok(()) };
        if *slot <= self.upto || !slot.raw().is_multiple_of(EVERY) {
            return Ok(());
        }
        self.upto = *slot;
        LIMITED.iter().try_for_each(|limited| adds_up(&replica.tree, limited))
    }
}
