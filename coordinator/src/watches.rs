//! The watches of all connections: one-shot data and child watches, persistent and recursive ones. Pure.
//!
//! This follows ZooKeeper 3.9's `WatchManager`, with the modes independent of each other (ZOOKEEPER-4466).
//! The caller must queue the events of [`ZkWatchManager::fire`] before any reply that reflects the change.
//! Watches end with their connection, and are neither replicated nor stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use loggos_protocol::zookeeper::EventType;
use smallvec::SmallVec;

/// One TCP connection of a client, numbered in the order of arrival.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(u64);

impl ConnectionId {
    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WatchKind {
    /// Fires once, when the node is created, changed or deleted.
    Data,
    /// Fires once, when the node's children change or it is deleted.
    Child,
    /// Fires on every data and child event of the node, until the watch is removed.
    Persistent,
    /// Fires when the node or a descendant is created, changed or deleted, until removed.
    Recursive,
}

impl WatchKind {
    /// All kinds of watches: the meaning of `Any` in checkWatches and removeWatches.
    pub const ALL: [Self; 4] = [Self::Data, Self::Child, Self::Persistent, Self::Recursive];

    /// The kinds that a watcher type of checkWatches and removeWatches covers; `None` for an unknown type.
    pub const fn of_type(raw: i32) -> Option<&'static [Self]> {
        match raw {
            1 => Some(&[Self::Child]),
            2 => Some(&[Self::Data]),
            3 => Some(&Self::ALL),
            4 => Some(&[Self::Persistent]),
            5 => Some(&[Self::Recursive]),
            _ => None,
        }
    }
}

/// The connections with one kind of watch on one path, ascending. Most paths have one or two watchers.
type Watchers = SmallVec<ConnectionId, 2>;

/// The connections to notify of a change, ascending and without duplicates.
pub type WatchRecipients = SmallVec<ConnectionId, 4>;

type Table = BTreeMap<Arc<str>, Watchers>;

/// The memory of a watch without its path, in bytes: its entries in a table and in its connection's list.
const WATCH_BYTES: usize = 160;
/// The memory limit for the watches of one connection.
const CONNECTION_BYTES: usize = 256 << 20;
/// The memory limit for all watches.
const BYTES: usize = 1 << 30;

/// The memory limit for watches is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyWatches;

/// The watches of one connection.
#[derive(Clone, Debug, Default)]
struct ConnectionWatches {
    watches: BTreeSet<(WatchKind, Arc<str>)>,
    bytes: usize,
}

/// All watches of one server.
#[derive(Clone, Debug, Default)]
pub struct ZkWatchManager {
    data: Table,
    child: Table,
    persistent: Table,
    recursive: Table,
    by_connection: BTreeMap<ConnectionId, ConnectionWatches>,
    count: usize,
    bytes: usize,
    /// A memory limit that overrides [`BYTES`] with a lower value.
    bytes_max: Option<usize>,
}

impl ZkWatchManager {
    /// An empty set of watches, whose memory is limited to at most `bytes_max`.
    pub fn within(bytes_max: usize) -> Self {
        Self { bytes_max: Some(bytes_max.min(BYTES)), ..Self::default() }
    }

    fn table(&mut self, kind: WatchKind) -> &mut Table {
        match kind {
            WatchKind::Data => &mut self.data,
            WatchKind::Child => &mut self.child,
            WatchKind::Persistent => &mut self.persistent,
            WatchKind::Recursive => &mut self.recursive,
        }
    }

    /// Sets a watch. Setting the same watch again changes nothing.
    ///
    /// # Errors
    /// `TooManyWatches` when the connection's watches, or all watches together, take too much memory.
    pub fn add(
        &mut self,
        connection: ConnectionId,
        kind: WatchKind,
        path: &str,
    ) -> Result<(), TooManyWatches> {
        // The path's text is shared by the table and every watcher's list.
        let shared = match self.table(kind).get_key_value(path) {
            Some((shared, _)) => Arc::clone(shared),
            None => Arc::from(path),
        };

        let bytes = WATCH_BYTES + path.len();
        let own = self.by_connection.entry(connection).or_default();
        let watch = (kind, Arc::clone(&shared));
        let bytes_max = self.bytes_max.unwrap_or(BYTES);
        let is_full =
            own.bytes + bytes > CONNECTION_BYTES.min(bytes_max / 2) || self.bytes + bytes > bytes_max;
        if is_full && !own.watches.contains(&watch) {
            if own.watches.is_empty() {
                self.by_connection.remove(&connection);
            }
            return Err(TooManyWatches);
        }

        if own.watches.insert(watch) {
            own.bytes += bytes;
            self.bytes += bytes;
            self.count += 1;
            let watchers = self.table(kind).entry(shared).or_default();
            if let Err(at) = watchers.binary_search(&connection) {
                watchers.insert(at, connection);
            }
        }
        Ok(())
    }

    /// Whether the connection has a watch of one of `kinds` on `path`.
    pub fn has(&self, connection: ConnectionId, kinds: &[WatchKind], path: &str) -> bool {
        let path: Arc<str> = Arc::from(path);
        self.by_connection
            .get(&connection)
            .is_some_and(|own| kinds.iter().any(|kind| own.watches.contains(&(*kind, Arc::clone(&path)))))
    }

    /// Removes the connection's watches of `kinds` on `path`; false if there was none.
    pub fn remove(&mut self, connection: ConnectionId, kinds: &[WatchKind], path: &str) -> bool {
        let path: Arc<str> = Arc::from(path);
        let mut found = false;
        for &kind in kinds {
            if self.remove_from_connection(connection, kind, &path) {
                self.remove_from_table(connection, kind, &path);
                found = true;
            }
        }
        found
    }

    /// Removes every watch of a closed connection.
    pub fn remove_connection(&mut self, connection: ConnectionId) {
        let own = self.by_connection.remove(&connection).unwrap_or_default();
        self.bytes -= own.bytes;
        self.count -= own.watches.len();
        for (kind, path) in own.watches {
            self.remove_from_table(connection, kind, &path);
        }
    }

    /// Returns the connections to notify of `event` on `path`, and removes the one-shot watches that it
    /// triggers.
    pub fn fire(&mut self, event: EventType, path: &str) -> WatchRecipients {
        let mut recipients = WatchRecipients::new();
        match event {
            EventType::NodeCreated | EventType::NodeDataChanged => {
                self.take(WatchKind::Data, path, &mut recipients);
                self.add_recursive(path, &mut recipients);
            }
            EventType::NodeDeleted => {
                self.take(WatchKind::Data, path, &mut recipients);
                self.take(WatchKind::Child, path, &mut recipients);
                self.add_recursive(path, &mut recipients);
            }
            EventType::NodeChildrenChanged => self.take(WatchKind::Child, path, &mut recipients),
        }

        recipients.extend(self.persistent.get(path).into_iter().flatten().copied());
        recipients.sort_unstable();
        recipients.dedup();
        recipients
    }

    pub const fn count(&self) -> usize {
        self.count
    }

    pub fn connection_count(&self) -> usize {
        self.by_connection.len()
    }

    /// How many different paths are watched.
    pub fn path_count(&self) -> usize {
        let watches = self.by_connection.values().flat_map(|own| &own.watches);
        BTreeSet::from_iter(watches.map(|(_, path)| path)).len()
    }

    fn take(&mut self, kind: WatchKind, path: &str, recipients: &mut WatchRecipients) {
        let Some((path, watchers)) = self.table(kind).remove_entry(path) else { return };
        for connection in watchers {
            self.remove_from_connection(connection, kind, &path);
            recipients.push(connection);
        }
    }

    fn add_recursive(&self, path: &str, recipients: &mut WatchRecipients) {
        // `nearest` is the last watched path that sorts at or before `path`. A watched ancestor of `path` is
        // a prefix of every key between the two, including `nearest`. So the loop below looks up only the
        // ancestors that `nearest` starts with.
        let mut earlier = self.recursive.range::<str, _>((Bound::Unbounded, Bound::Included(path)));
        let Some((nearest, _)) = earlier.next_back() else { return };

        let shared_len = nearest.bytes().zip(path.bytes()).take_while(|(a, b)| a == b).count();
        let ends_name = |end: &usize| path.as_bytes().get(*end).is_none_or(|byte| *byte == b'/');
        for end in (0..=shared_len).filter(ends_name) {
            let ancestor = if end == 0 { "/" } else { &path[..end] };
            recipients.extend(self.recursive.get(ancestor).into_iter().flatten().copied());
        }
    }

    fn remove_from_connection(&mut self, connection: ConnectionId, kind: WatchKind, path: &Arc<str>) -> bool {
        let Some(own) = self.by_connection.get_mut(&connection) else { return false };
        let found = own.watches.remove(&(kind, Arc::clone(path)));
        if found {
            self.count -= 1;
            own.bytes -= WATCH_BYTES + path.len();
            self.bytes -= WATCH_BYTES + path.len();
        }
        if own.watches.is_empty() {
            self.by_connection.remove(&connection);
        }
        found
    }

    fn remove_from_table(&mut self, connection: ConnectionId, kind: WatchKind, path: &str) {
        let table = self.table(kind);
        let Some(watchers) = table.get_mut(path) else { return };
        if let Ok(at) = watchers.binary_search(&connection) {
            watchers.remove(at);
        }
        if watchers.is_empty() {
            table.remove(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EventType::{NodeChildrenChanged, NodeCreated, NodeDataChanged, NodeDeleted};

    const ONE: ConnectionId = ConnectionId::new(1);
    const TWO: ConnectionId = ConnectionId::new(2);

    #[test]
    fn one_shot_watches_fire_once_and_a_deletion_notifies_a_connection_once() {
        let mut watches = ZkWatchManager::default();
        watches.add(ONE, WatchKind::Data, "/a").expect("within the limit");
        watches.add(ONE, WatchKind::Child, "/a").expect("within the limit");
        watches.add(TWO, WatchKind::Child, "/a").expect("within the limit");
        assert_eq!(watches.fire(NodeDeleted, "/a").as_slice(), &[ONE, TWO]);
        assert!(watches.fire(NodeDeleted, "/a").is_empty());
        assert_eq!((watches.count(), watches.connection_count()), (0, 0));
    }

    #[test]
    fn persistent_watches_stay_and_recursive_ones_see_below_but_no_lists_of_children() {
        let mut watches = ZkWatchManager::default();
        watches.add(ONE, WatchKind::Persistent, "/a").expect("within the limit");
        watches.add(TWO, WatchKind::Recursive, "/a").expect("within the limit");
        for _ in 0..2 {
            assert_eq!(watches.fire(NodeDataChanged, "/a").as_slice(), &[ONE, TWO]);
            assert_eq!(watches.fire(NodeChildrenChanged, "/a").as_slice(), &[ONE]);
            assert_eq!(watches.fire(NodeCreated, "/a/b/c").as_slice(), &[TWO]);
            assert!(watches.fire(NodeCreated, "/ab").is_empty());
        }
        watches.add(ONE, WatchKind::Recursive, "/").expect("within the limit");
        assert_eq!(watches.fire(NodeCreated, "/ab").as_slice(), &[ONE]);
    }

    #[test]
    fn closing_a_connection_removes_only_its_watches() {
        let mut watches = ZkWatchManager::default();
        for kind in WatchKind::ALL {
            watches.add(ONE, kind, "/a").expect("within the limit");
            watches.add(TWO, kind, "/a").expect("within the limit");
        }
        watches.remove_connection(ONE);
        assert_eq!(watches.count(), 4);
        assert_eq!(watches.fire(NodeDeleted, "/a").as_slice(), &[TWO]);
        assert!(watches.has(TWO, &[WatchKind::Persistent], "/a"));
        assert!(!watches.has(TWO, &[WatchKind::Data, WatchKind::Child], "/a"));
        assert!(watches.remove(TWO, &WatchKind::ALL, "/a"));
        assert!(!watches.remove(TWO, &WatchKind::ALL, "/a"));
        assert_eq!((watches.count(), watches.path_count()), (0, 0));
    }

    /// Compares with a model that searches a flat list.
    #[test]
    fn watches_agree_with_a_flat_list() {
        use rand::rngs::SmallRng;
        use rand::{RngExt, SeedableRng};
        const PATHS: [&str; 7] = ["/", "/a", "/a-b", "/a/a", "/a/b", "/a/b/c", "/d"];
        const EVENTS: [EventType; 4] = [NodeCreated, NodeDeleted, NodeDataChanged, NodeChildrenChanged];
        let mut rng = SmallRng::seed_from_u64(7);
        let mut watches = ZkWatchManager::default();
        let mut list: BTreeSet<(ConnectionId, WatchKind, &str)> = BTreeSet::new();
        for _ in 0..20_000 {
            let connection = ConnectionId::new(rng.random_range(0..4));
            let kind = WatchKind::ALL[rng.random_range(0..4)];
            let path = PATHS[rng.random_range(0..PATHS.len())];
            match rng.random_range(0..8) {
                0..4 => {
                    watches.add(connection, kind, path).expect("within the limit");
                    list.insert((connection, kind, path));
                }
                4 => {
                    let found = list.remove(&(connection, kind, path));
                    assert_eq!(watches.remove(connection, &[kind], path), found);
                }
                5 => {
                    watches.remove_connection(connection);
                    list.retain(|watch| watch.0 != connection);
                }
                _ => {
                    let event = EVENTS[rng.random_range(0..4)];
                    let hit = |watch: &(ConnectionId, WatchKind, &str)| match watch.1 {
                        WatchKind::Data => watch.2 == path && event != NodeChildrenChanged,
                        WatchKind::Child => {
                            watch.2 == path && matches!(event, NodeChildrenChanged | NodeDeleted)
                        }
                        WatchKind::Persistent => watch.2 == path,
                        WatchKind::Recursive => {
                            let below = format!("{}/", watch.2.trim_end_matches('/'));
                            event != NodeChildrenChanged && (watch.2 == path || path.starts_with(&below))
                        }
                    };
                    let expected: BTreeSet<ConnectionId> =
                        list.iter().filter(|watch| hit(watch)).map(|watch| watch.0).collect();
                    assert_eq!(watches.fire(event, path).into_iter().collect::<BTreeSet<_>>(), expected);
                    list.retain(|watch| {
                        !(hit(watch) && matches!(watch.1, WatchKind::Data | WatchKind::Child))
                    });
                }
            }
            assert_eq!(watches.count(), list.len());
        }
    }

    #[test]
    fn the_memory_of_watches_is_bounded_and_released() {
        let mut watches = ZkWatchManager::default();
        let path = |number: usize| format!("/{number}-{}", "x".repeat(1 << 20));
        let most = CONNECTION_BYTES / (WATCH_BYTES + path(100).len());
        for number in 0..most {
            watches.add(ONE, WatchKind::Data, &path(number)).expect("within the limit");
        }
        assert_eq!(watches.add(ONE, WatchKind::Data, &path(most)), Err(TooManyWatches));
        assert_eq!(watches.add(ONE, WatchKind::Data, &path(0)), Ok(()), "it is set already");
        assert_eq!(watches.add(TWO, WatchKind::Data, &path(most)), Ok(()), "others are within their limit");
        assert!(watches.remove(ONE, &[WatchKind::Data], &path(7)));
        assert_eq!(watches.add(ONE, WatchKind::Data, &path(most)), Ok(()));
        assert_eq!(watches.fire(NodeDeleted, &path(most)).as_slice(), &[ONE, TWO]);
        watches.remove_connection(ONE);
        assert_eq!((watches.count(), watches.bytes), (0, 0));
    }
}
