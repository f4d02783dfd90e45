//! Quotas on the nodes and bytes of a subtree, including its root.
//!
//! A client limits the subtree at a path P by creating `/zookeeper/quota/P/zookeeper_limits` and
//! `zookeeper_stats`, and the tree keeps the latter up to date. The texts and the order of checks are those
//! of ZooKeeper 3.8 and 3.9. Soft limits are never enforced, and hard ones only if the server that received
//! the write has `enforceQuota`. Each write's log entry records whether that is so, so that all servers reach
//! the same outcome. An allowed write that exceeds a limit is logged. Only the nearest limited ancestor
//! counts. As in ZooKeeper, updating the stats changes no version and fires no watch.
//!
//! One difference: the usage is recounted when either node is created, and whenever the stats are malformed.
//! ZooKeeper recounts only at its next start.

use bytes::Bytes;
use loggos_protocol::zookeeper::{ErrorCode, Id};

use super::{Tree, path};

/// The root of the quota nodes. The quota of the subtree `/a/b` is stored under `/zookeeper/quota/a/b`.
const QUOTAS: &str = "/zookeeper/quota";
/// The name of the node with a subtree's limits.
const LIMITS: &str = "zookeeper_limits";
/// The name of the node with a subtree's usage.
const STATS: &str = "zookeeper_stats";

/// A pseudo-identity that marks a write on which quotas are not enforced. It is added to the write's
/// identities, because a log entry has no field for this. Its absence means that quotas are enforced, so that
/// entries of older versions, which always enforced them, replay with the same outcome. The id is not a valid
/// IP address, so it grants nothing.
const UNBOUND: (&str, &str) = ("ip", "unbound");

/// The identities to log with a write: `ids`, plus a pseudo-identity that turns hard quotas off for this
/// write unless `bind` is true.
pub fn with_quotas(ids: &[Id], bind: bool) -> Vec<Id> {
    let mark = (!bind).then(|| Id { scheme: UNBOUND.0.to_owned(), id: UNBOUND.1.to_owned() });
    ids.iter().cloned().chain(mark).collect()
}

fn are_bound(ids: &[Id]) -> bool {
    !ids.iter().any(|id| (id.scheme.as_str(), id.id.as_str()) == UNBOUND)
}

/// A number of nodes and bytes of data: a total, or a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QuotaUsage {
    pub count: i64,
    pub bytes: i64,
}

impl QuotaUsage {
    pub fn new(count: usize, bytes: usize) -> Self {
        let clamped = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        Self { count: clamped(count), bytes: clamped(bytes) }
    }

    /// The change from `before` to `self`.
    pub const fn since(self, before: Self) -> Self {
        Self {
            count: self.count.saturating_sub(before.count),
            bytes: self.bytes.saturating_sub(before.bytes),
        }
    }

    const fn plus(self, change: Self) -> Self {
        Self {
            count: self.count.saturating_add(change.count),
            bytes: self.bytes.saturating_add(change.bytes),
        }
    }

    fn parse(text: &[u8]) -> Option<Self> {
        Some(Self { count: number(text, "count")?, bytes: number(text, "bytes")? })
    }

    fn text(self) -> Bytes {
        format!("count={},bytes={}", self.count, self.bytes).into()
    }
}

/// The number of `key` in a quota node's text, such as `count=1,bytes=2=;byteHardLimit=3`. ZooKeeper writes
/// the extra `=` before the semicolon so that its older versions ignore the rest.
fn number(text: &[u8], key: &str) -> Option<i64> {
    let text = std::str::from_utf8(text).ok()?;
    text.split([',', ';']).find_map(|pair| {
        let (name, value) = pair.split_once('=')?;
        if name == key { value.trim_end_matches('=').parse().ok() } else { None }
    })
}

/// The path of the quota node `name` (`zookeeper_limits` or `zookeeper_stats`) for the subtree at the path
/// `limited`.
fn quota_path(limited: &str, name: &str) -> String {
    format!("{QUOTAS}{limited}/{name}")
}

impl Tree {
    /// Checks a change against the quota that covers `path`, before the change is made. The node count and
    /// the byte count are each checked only if the change affects them.
    pub(super) fn check_quota(
        &mut self,
        ids: &[Id],
        path: &str,
        change: QuotaUsage,
    ) -> Result<(), ErrorCode> {
        let Some(limited) = self.limited(path) else { return Ok(()) };
        let limits = self.nodes.get(quota_path(limited, LIMITS).as_str()).and_then(|node| node.data.clone());
        let limit = |key| number(limits.as_deref().unwrap_or_default(), key).filter(|limit| *limit > -1);
        let hard = (limit("countHardLimit"), limit("byteHardLimit"));
        let soft = (limit("count"), limit("bytes"));
        if [hard, soft] == [(None, None); 2] {
            return Ok(());
        }

        let Some(held) = self.held(limited) else { return Ok(()) };
        let after = held.plus(change);
        let exceeds = |(count_limit, bytes_limit): (Option<i64>, Option<i64>)| {
            let too_many_nodes = change.count != 0 && count_limit.is_some_and(|limit| after.count > limit);
            let too_many_bytes = change.bytes != 0 && bytes_limit.is_some_and(|limit| after.bytes > limit);
            too_many_nodes || too_many_bytes
        };

        if exceeds(hard) && are_bound(ids) {
            return Err(ErrorCode::QUOTA_EXCEEDED);
        }
        // Remember an exceeded quota, so that a warning is logged. A write that only lowers the usage causes
        // no warning.
        if (change.count > 0 || change.bytes > 0) && (exceeds(hard) || exceeds(soft)) {
            self.over_quota = Some(limited.to_owned());
        }
        Ok(())
    }

    /// Adds `change` to the usage in the stats node of the quota that covers `path`, if there is such a
    /// quota. Called after the change was made.
    pub(super) fn note_usage(&mut self, path: &str, change: QuotaUsage) {
        let Some(limited) = self.limited(path).map(str::to_owned) else { return };
        let held = self.stated(&limited).map(|held| held.plus(change));
        let held = held.unwrap_or_else(|| self.counted(&limited));
        self.write_stats(&limited, held);
    }

    /// Counts a subtree's existing usage if the node just created at `path` is a quota's limits or stats
    /// node.
    pub(super) fn begin_quota(&mut self, path: &str) {
        let below = path.strip_prefix(QUOTAS).and_then(path::split);
        let Some((limited, LIMITS | STATS)) = below else { return };
        if limited != "/" {
            let held = self.counted(limited);
            self.write_stats(limited, held);
        }
    }

    /// Counts the usage of every quota, as ZooKeeper does at its start.
    pub(super) fn recount_quotas(&mut self) {
        let limits = self.below(QUOTAS).map(|(path, _)| path).filter(|path| path.ends_with(LIMITS));
        for path in limits.cloned().collect::<Vec<_>>() {
            self.begin_quota(&path);
        }
    }

    pub(super) fn has_quotas(&self) -> bool {
        self.nodes.get(QUOTAS).is_some_and(|node| node.children != 0)
    }

    /// The nearest node with limits, among `path` and its ancestors. The root and `/zookeeper` are never
    /// limited, so that a quota can always be changed.
    fn limited<'a>(&self, path: &'a str) -> Option<&'a str> {
        if !self.has_quotas() || path == "/zookeeper" || path.starts_with("/zookeeper/") {
            return None;
        }
        std::iter::successors(Some(path), |path| path::split(path).map(|(parent, _)| parent))
            .take_while(|path| *path != "/")
            .find(|path| self.nodes.contains_key(quota_path(path, LIMITS).as_str()))
    }

    /// The current usage of the subtree at `limited`, which has a quota. `None` if the quota has no
    /// `zookeeper_stats` node.
    fn held(&self, limited: &str) -> Option<QuotaUsage> {
        self.nodes.get(quota_path(limited, STATS).as_str())?;
        Some(self.stated(limited).unwrap_or_else(|| self.counted(limited)))
    }

    /// The usage recorded in the stats node; `None` if that node is missing or malformed.
    fn stated(&self, limited: &str) -> Option<QuotaUsage> {
        QuotaUsage::parse(self.nodes.get(quota_path(limited, STATS).as_str())?.data.as_deref()?)
    }

    /// The usage found by walking the subtree.
    fn counted(&self, limited: &str) -> QuotaUsage {
        let itself = self.nodes.get(limited);
        let sizes = itself.into_iter().chain(self.below(limited).map(|(_, node)| node));
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), node| (count + 1, bytes + node.data_len()));
        QuotaUsage::new(count, bytes)
    }

    fn write_stats(&mut self, limited: &str, held: QuotaUsage) {
        let Some(node) = Self::node_mut(&mut self.nodes, quota_path(limited, STATS).as_str()) else { return };
        let before = node.data_len();
        node.data = Some(std::sync::Arc::from(&held.text()[..]));
        self.data_bytes = self.data_bytes + node.data_len() - before;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_zookeepers() {
        let text = b"count=4,bytes=5=;byteHardLimit=10;countHardLimit=-1";
        assert_eq!(QuotaUsage::parse(text), Some(QuotaUsage { count: 4, bytes: 5 }));
        assert_eq!((number(text, "byteHardLimit"), number(text, "countHardLimit")), (Some(10), Some(-1)));
        assert_eq!(number(b"count=x,bytes=\xff", "count"), None);
        assert_eq!(QuotaUsage::parse(b""), None);
        assert_eq!(&QuotaUsage { count: 4, bytes: -5 }.text()[..], b"count=4,bytes=-5");
    }
}
