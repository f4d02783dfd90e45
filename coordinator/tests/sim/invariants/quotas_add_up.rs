//! I24: a quota's stats equal a walk of its subtree after every kind of change: a client's write, a failed
//! multi, a session's end, or a snapshot.
//!
//! Source: ZooKeeper's "Quotas" (Administrator's Guide).

use loggos_coordinator::paxos::ballot::Slot;
use loggos_coordinator::tree::Tree;

use super::{DIGESTS_EVERY as EVERY, Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;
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

fn adds_up(tree: &Tree, limited: &str) -> Result<(), Violation> {
    let kept = |name| tree.get_data(&quota(limited, name), &[]);
    let (Ok(_), Ok((said, _))) = (kept("zookeeper_limits"), kept("zookeeper_stats")) else { return Ok(()) };
    let (nodes, bytes) = count(tree, limited);
    let counted = format!("count={nodes},bytes={bytes}");
    ensure(said.as_deref() == Some(counted.as_bytes()), || Violation::WrongQuotaStats {
        path: limited.to_owned(),
        shown: said.clone(),
        counted: counted.clone(),
    })
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I24 quotas add up"
    }

    fn check(&mut self, _: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        let Observation::Applied { slot, replica, .. } = seen else { return Ok(()) };
        if *slot <= self.upto || !slot.raw().is_multiple_of(EVERY) {
            return Ok(());
        }
        self.upto = *slot;
        LIMITED.iter().try_for_each(|limited| adds_up(&replica.tree, limited))
    }
}
