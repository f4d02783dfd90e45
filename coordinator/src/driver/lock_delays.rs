//! Times lock-delays by the monotonic clock. A lock-delay keeps an expired session's ephemeral nodes for a
//! while. Every server runs the timers, so that a new leader can continue them. Pure.
//!
//! When a session with a *lock-delay* expires, its ephemeral nodes *linger* for that long, so that the
//! session's requests in flight end before another client gets its locks (Burrows 2006 §2.4). The tree knows
//! only the wall-clock time of its entries, and a jump of the wall clock must not shorten the delay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::ids::SessionId;

use crate::tree::{Tree, TreeCommand};

/// The most ephemeral nodes of expired sessions whose removal one call of `sweep` proposes.
const SWEEP_NODES: usize = 10_000;

#[derive(Default)]
pub(super) struct LockDelays {
    /// The paths of the ephemeral nodes that outlive their expired session for a lock-delay, keyed by the
    /// server uptime at which the delay ends, and the session.
    ends: BTreeMap<(Duration, SessionId), Vec<Arc<str>>>,
    earliest_ms: Option<i64>,
}

impl LockDelays {
    /// Restarts the timers for a `tree` that was loaded from a snapshot, and still holds ephemeral nodes of
    /// expired sessions. Each node is kept for the rest of its session's lock-delay, counted from `now`.
    pub fn restore(tree: &Tree, now: Duration) -> Self {
        let mut delays = Self::default();
        for (session, path, left) in tree.lingering() {
            delays.ends.entry((now + left, session)).or_default().push(path);
        }
        delays
    }

    /// If `command` is about to expire a session that has a lock-delay, starts the timer after which the
    /// session's ephemeral nodes are removed.
    pub fn before_apply(&mut self, tree: &Tree, command: &TreeCommand, now: impl FnOnce() -> Duration) {
        // Start no timer for an expiry that an earlier leader proposed (its `epoch` is outdated), because the
        // tree ignores that entry.
        if let TreeCommand::Expire { session, epoch } = *command
            && epoch == tree.epoch()
            && let Some((delay, paths)) = tree.lock_delay(session)
        {
            self.ends.insert((now() + delay, session), paths);
        }
    }

    /// The log entries that remove the ephemeral nodes of expired sessions, for the sessions whose lock-delay
    /// (the time for which the nodes outlive the session) has ended by `now`.
    pub fn sweep(&mut self, tree: &Tree, now: Duration) -> Vec<Bytes> {
        // Collect the nodes whose timer has run out. A session's timer is dropped only once all its nodes are
        // gone from the tree, since a proposed removal may be lost and must be repeated.
        let mut due = Vec::new();
        let ended = self.ends.extract_if(..=(now, SessionId::new(i64::MAX)), |(_, session), paths| {
            let before = due.len();
            let until = |path: &Arc<str>| Some((tree.lingers_until(path, *session)?, Arc::clone(path)));
            due.extend(paths.iter().filter_map(until));
            due.len() == before
        });
        ended.for_each(drop);

        due.truncate(SWEEP_NODES);
        self.earliest_ms = due.iter().map(|(until_ms, _)| *until_ms).max();
        due.into_iter().map(|(_, path)| TreeCommand::Remove { path: path.to_string() }.encode()).collect()
    }

    /// The earliest timestamp with which the tree accepts all `Remove` entries of the last sweep. With an
    /// earlier timestamp, the tree would consider a node's lock-delay still running.
    pub const fn earliest_ms(&self) -> Option<i64> {
        self.earliest_ms
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::zookeeper::Acl;

    use super::*;
    use crate::tree::{ConnectionFence, CreateKind, SessionStamp, TreeEntry, TreeWrite};

    const DAY_MS: i64 = 86_400_000;

    fn holder(tree: &mut Tree) -> SessionId {
        let mut apply = |command| tree.apply(&TreeEntry { time_ms: DAY_MS, command });
        let fence = ConnectionFence(1);
        let created = apply(TreeCommand::CreateSession { timeout_ms: 4000, password: [1; 16], fence });
        let session = created.session().expect("a session");
        let writes = [
            TreeWrite::SetData {
                path: "/zookeeper/loggos/linger".into(),
                data: Some("500".into()),
                version: -1,
            },
            TreeWrite::Create {
                path: "/lock".into(),
                data: None,
                acl: Acl::open(),
                kind: CreateKind::Ephemeral,
            },
        ];
        for (number, write) in (1..).zip(writes) {
            let stamp = SessionStamp { fence, number };
            apply(TreeCommand::Write { session, stamp, ids: Vec::new(), write }).outcome.expect("written");
        }
        session
    }

    #[test]
    fn a_delay_keeps_its_length_whatever_the_trees_time_does() {
        let steps = [(0, TreeCommand::Noop), (0, TreeCommand::Rewind), (2 * DAY_MS, TreeCommand::Noop)];
        for ((time_ms, command), restarts) in
            steps.into_iter().flat_map(|step| [(step.clone(), false), (step, true)])
        {
            let mut tree = Tree::default();
            let mut delays = LockDelays::default();
            let expire = TreeCommand::Expire { session: holder(&mut tree), epoch: 0 };
            delays.before_apply(&tree, &expire, Duration::default);
            tree.apply(&TreeEntry { time_ms: DAY_MS, command: expire });
            if restarts {
                delays = LockDelays::restore(&tree, Duration::ZERO);
            }
            tree.apply(&TreeEntry { time_ms, command });
            assert!(delays.sweep(&tree, Duration::from_millis(499)).is_empty());
            let command =
                TreeCommand::decode(&delays.sweep(&tree, Duration::from_millis(500))[0]).expect("valid");
            tree.apply(&TreeEntry { time_ms: delays.earliest_ms().expect("a time"), command });
            assert_eq!(tree.stat("/lock"), None);
            delays.sweep(&tree, Duration::from_millis(501));
            assert!(delays.ends.is_empty() && delays.earliest_ms().is_none());
        }
    }
}
