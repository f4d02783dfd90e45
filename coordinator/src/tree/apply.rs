//! Applies one entry, and returns its outcome, its watch events and the sessions that it ended. The checks
//! are in ZooKeeper's order, because its clients and test suites observe which error wins.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::{Acl, ErrorCode, EventType, Id, Stat, WatchEvent, perms};

use super::acl::SharedAcl;
use super::command::{CreateKind, TreeCommand, TreeEntry, TreeWrite};
use super::node::{Node, NodeLifetime};
use super::quota::QuotaUsage;
use super::{AppliedEntry, CommandResult, MultiOpResult, NodeEvent, SessionSetting, Tree, acl, path};

/// The nodes that always exist.
const ROOTS: [&str; 4] = ["/", "/zookeeper", "/zookeeper/quota", CONFIG];
/// The node that lists the ensemble's servers, as in ZooKeeper's dynamic reconfiguration.
pub const CONFIG: &str = "/zookeeper/config";

/// The session that makes a write, and its identities.
struct Caller<'a> {
    session: SessionId,
    ids: &'a [Id],
}

struct NewNode<'a> {
    path: &'a str,
    acl: &'a [Acl],
    data: Option<&'a Bytes>,
    kind: CreateKind,
}

impl Tree {
    /// Applies the next entry of the log.
    pub fn apply(&mut self, entry: &TreeEntry) -> AppliedEntry {
        self.time_ms = self.time_ms.max(entry.time_ms);
        if let Some(outcome) = self.apply_uncounted(entry) {
            let skipped = !matches!(
                entry.command,
                TreeCommand::Attach { .. } | TreeCommand::Noop | TreeCommand::Rewind
            );
            return AppliedEntry {
                zxid: self.zxid,
                outcome,
                events: vec![],
                ended: vec![],
                skipped,
                over_quota: None,
            };
        }

        self.zxid = Zxid::new(self.zxid.raw() + 1);
        let mut events = Vec::new();
        let mut ended = Vec::new();
        let zxid = self.zxid;
        let size = (self.nodes.len(), self.data_bytes);
        let outcome = match &entry.command {
            TreeCommand::CreateSession { timeout_ms, password, fence } => {
                Ok(self.begin_session(*timeout_ms, *password, *fence))
            }
            TreeCommand::Close { session, .. } | TreeCommand::Expire { session, .. } => {
                let expired = matches!(entry.command, TreeCommand::Expire { .. });
                match self.end_session(*session, expired, &mut events) {
                    Ok(()) => {
                        ended.push(*session);
                        Ok(CommandResult::Done)
                    }
                    Err(code) => Err(code),
                }
            }
            TreeCommand::Write { session, ids, write, .. } => {
                self.write(&Caller { session: *session, ids }, write, &mut events)
            }
            TreeCommand::Remove { path } => self.remove_if_unused(path, &mut events),
            TreeCommand::Attach { .. } | TreeCommand::Noop | TreeCommand::Rewind => Ok(CommandResult::Done),
        };

        assert_eq!(self.zxid, zxid, "I18: an entry takes one zxid, even if it is rolled back");
        assert!(outcome.is_ok() || events.is_empty(), "I22: a failed command fires no watch");
        let unchanged = size == (self.nodes.len(), self.data_bytes);
        assert!(unchanged || !events.is_empty(), "I22: a change of nodes or data has an event");

        let exceeded_quota = self.over_quota.take();
        let over_quota = if outcome.is_ok() { exceeded_quota } else { None };
        AppliedEntry { zxid: self.zxid, outcome, events, ended, skipped: false, over_quota }
    }

    /// Applies an entry that consumes no zxid, and returns its outcome. Those entries are: a session's move
    /// to another connection, a no-op, setting the tree's clock back (`Rewind`), a duplicate, and an entry
    /// from an outdated connection or leader. `None` for all other entries, which the caller applies.
    fn apply_uncounted(&mut self, entry: &TreeEntry) -> Option<Result<CommandResult, ErrorCode>> {
        match &entry.command {
            TreeCommand::Rewind => {
                self.rewind(entry.time_ms);
                Some(Ok(CommandResult::Done))
            }
            TreeCommand::Noop => Some(Ok(CommandResult::Done)),
            TreeCommand::Attach { session, before, fence } => Some(self.attach(*session, *before, *fence)),
            TreeCommand::CreateSession { password, .. } => {
                self.begun_with(password).map(|session| Ok(CommandResult::Session(session)))
            }
            TreeCommand::Expire { epoch, .. } if *epoch != self.epoch => {
                Some(Err(ErrorCode::SESSION_EXPIRED))
            }
            TreeCommand::Close { session, stamp } | TreeCommand::Write { session, stamp, .. } => {
                let admitted = self.admit(*session, *stamp);
                if admitted { None } else { Some(Err(ErrorCode::SESSION_EXPIRED)) }
            }
            TreeCommand::Expire { .. } | TreeCommand::Remove { .. } => None,
        }
    }

    /// Applies a `LeaderStart`, the log entry with which a new leader begins its term. `epoch` is that
    /// leader's ballot. Session expiries proposed by earlier leaders have no effect from now on.
    pub fn lead(&mut self, epoch: u64, time_ms: i64) {
        self.time_ms = self.time_ms.max(time_ms);
        self.epoch = epoch;
    }

    /// Applies a membership change to `/zookeeper/config`. The change consumes a zxid, and `text` is called
    /// with that zxid to produce the node's new data.
    pub fn configure(&mut self, time_ms: i64, text: impl FnOnce(Zxid) -> Bytes) -> AppliedEntry {
        self.time_ms = self.time_ms.max(time_ms);
        self.zxid = Zxid::new(self.zxid.raw() + 1);
        let zxid = self.zxid;
        let time_ms = self.time_ms;
        let data = text(self.zxid);

        let mut events = Vec::new();
        if let Some(node) = Self::node_mut(&mut self.nodes, CONFIG) {
            self.data_bytes = self.data_bytes + data.len() - node.data_len();
            // As in ZooKeeper, the config node's stat version is always -1. Clients use the `version=` line
            // in the node's data instead, which equals the mzxid.
            node.data = Some(Arc::from(&data[..]));
            node.version = -1;
            node.mzxid = zxid;
            node.mtime_ms = time_ms;
            events.push(event(EventType::NodeDataChanged, CONFIG, &node.acl));
        }
        AppliedEntry {
            zxid,
            outcome: Ok(CommandResult::Done),
            events,
            ended: vec![],
            skipped: false,
            over_quota: None,
        }
    }

    /// Sets the data of `/zookeeper/config` to the ensemble's initial membership, before any log entry is
    /// applied.
    pub fn set_initial_config(&mut self, text: Bytes) {
        if let Some(node) = Self::node_mut(&mut self.nodes, CONFIG) {
            self.data_bytes = self.data_bytes + text.len() - node.data_len();
            node.version = if text.is_empty() { 0 } else { -1 };
            node.data = Some(Arc::from(&text[..]));
        }
    }

    /// Applies a `Remove`, by which the leader deletes an empty container, an expired TTL node, or an
    /// ephemeral node whose lock-delay has ended. Checks again that the node is unused, because a client may
    /// have used it since the leader proposed the removal.
    fn remove_if_unused(
        &mut self,
        path: &str,
        events: &mut Vec<NodeEvent>,
    ) -> Result<CommandResult, ErrorCode> {
        if !self.is_unused(path, self.time_ms) {
            return Err(ErrorCode::NOT_EMPTY);
        }

        self.remove_node(path, events);
        Ok(CommandResult::Done)
    }

    fn write(
        &mut self,
        caller: &Caller<'_>,
        write: &TreeWrite,
        events: &mut Vec<NodeEvent>,
    ) -> Result<CommandResult, ErrorCode> {
        match write {
            TreeWrite::Multi(parts) => Ok(CommandResult::Parts(self.multi(caller, parts, events))),
            TreeWrite::Check { .. } => Err(ErrorCode::UNIMPLEMENTED),
            _ => self.part(caller, write, events).map(|part| match part {
                MultiOpResult::Created { path, stat } => CommandResult::Created { path, stat },
                MultiOpResult::Changed(stat) => CommandResult::Changed(stat),
                MultiOpResult::Deleted | MultiOpResult::Checked | MultiOpResult::Failed(_) => {
                    CommandResult::Done
                }
            }),
        }
    }

    /// Applies all operations of a multi, or none. Each operation sees the effects of those before it.
    fn multi(
        &mut self,
        caller: &Caller<'_>,
        parts: &[TreeWrite],
        events: &mut Vec<NodeEvent>,
    ) -> Vec<MultiOpResult> {
        // Clone the tree for a rollback only if one may be needed. The clone itself is cheap, because the
        // maps are persistent, but while it exists each change has to copy its path through the map.
        let before = self.may_need_rollback(caller, parts).then(|| self.clone());
        let mut done = Vec::with_capacity(parts.len());
        events.reserve(parts.len());
        for (at, part) in parts.iter().enumerate() {
            match self.part(caller, part, events) {
                Ok(part) => done.push(part),
                Err(code) => {
                    if let Some(before) = before {
                        *self = before;
                    } else {
                        assert!(events.is_empty(), "I22: a failed multi changes nothing");
                    }
                    events.clear();

                    let code_of = |index: usize| match index.cmp(&at) {
                        std::cmp::Ordering::Less => ErrorCode::OK,
                        std::cmp::Ordering::Equal => code,
                        std::cmp::Ordering::Greater => ErrorCode::RUNTIME_INCONSISTENCY,
                    };
                    return (0..parts.len()).map(|index| MultiOpResult::Failed(code_of(index))).collect();
                }
            }
        }
        done
    }

    /// Whether a multi could fail after it has changed the tree. False for checks followed by unconditional
    /// sets, which is how brokers commit consumer offsets.
    fn may_need_rollback(&self, caller: &Caller<'_>, parts: &[TreeWrite]) -> bool {
        let must_succeed = |part: &TreeWrite| {
            matches!(part, TreeWrite::SetData { path, version: -1, .. }
                if SessionSetting::at(path).is_none() && self.permitted(caller, path, perms::WRITE).is_ok())
        };
        self.has_quotas()
            || !parts.iter().skip_while(|part| matches!(part, TreeWrite::Check { .. })).all(must_succeed)
    }

    fn part(
        &mut self,
        caller: &Caller<'_>,
        write: &TreeWrite,
        events: &mut Vec<NodeEvent>,
    ) -> Result<MultiOpResult, ErrorCode> {
        match write {
            TreeWrite::Create { path, data, acl, kind } => {
                let (path, stat) =
                    self.create(caller, NewNode { path, acl, data: data.as_ref(), kind: *kind }, events)?;
                Ok(MultiOpResult::Created { path, stat })
            }
            TreeWrite::Delete { path, version } => {
                self.delete(caller, path, *version, events)?;
                Ok(MultiOpResult::Deleted)
            }
            TreeWrite::SetData { path, data, version } => match SessionSetting::at(path) {
                Some(setting) => self.change_setting(caller.session, setting, data.as_ref()),
                None => self.set_data(caller, path, data.as_ref(), *version, events),
            }
            .map(MultiOpResult::Changed),
            TreeWrite::SetAcl { path, acl, version } => {
                self.set_acl(caller, path, acl, *version).map(MultiOpResult::Changed)
            }
            TreeWrite::Check { path, version } => {
                let node = self.permitted(caller, path, perms::READ)?;
                check_version(*version, node.version)?;
                Ok(MultiOpResult::Checked)
            }
            TreeWrite::Rejected(code) => Err(*code),
            TreeWrite::Multi(_) => Err(ErrorCode::MARSHALLING_ERROR),
        }
    }

    fn create(
        &mut self,
        caller: &Caller<'_>,
        new: NewNode<'_>,
        events: &mut Vec<NodeEvent>,
    ) -> Result<(String, Stat), ErrorCode> {
        let NewNode { path, acl, data, kind } = new;
        let parent_path = parent_of(path)?;
        let acl = acl::resolve(acl, caller.ids).ok_or(ErrorCode::INVALID_ACL)?;
        let parent = self.nodes.get(parent_path).ok_or(ErrorCode::NO_NODE)?;
        if !acl::allows(&parent.acl, perms::CREATE, caller.ids) {
            return Err(ErrorCode::NO_AUTH);
        }

        let path =
            if kind.is_sequential() { format!("{path}{:010}", parent.creates) } else { path.to_owned() };
        if !path::is_valid(&path) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        if self.nodes.contains_key(path.as_str()) {
            return Err(ErrorCode::NODE_EXISTS);
        }
        if parent.owner.is_ephemeral() {
            return Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS);
        }
        self.check_quota(caller.ids, &path, QuotaUsage::new(1, data.map_or(0, Bytes::len)))?;

        let acl = self.shared(acl);
        let node = self.new_node(data, acl, owner_of(kind, caller.session));
        let stat = node.stat();
        self.insert_node(&path, node, events);
        Ok((path, stat))
    }

    /// Adds a node without checks. Its parent must exist.
    fn insert_node(&mut self, path: &str, node: Node, events: &mut Vec<NodeEvent>) {
        events.push(event(EventType::NodeCreated, path, &node.acl));

        let zxid = self.zxid;
        let key: Arc<str> = path.into();
        let (parent_path, _) = path::split(path).expect("the root is never created");
        let parent = Self::node_mut(&mut self.nodes, parent_path).expect("a new node has a parent");
        assert!(!parent.owner.is_ephemeral(), "an ephemeral node gets no children");
        parent.creates = parent.creates.wrapping_add(1);
        parent.pzxid = zxid;
        parent.children = parent.children.saturating_add(1);
        events.push(event(EventType::NodeChildrenChanged, parent_path, &parent.acl));

        match node.owner {
            NodeLifetime::Ephemeral(session) => {
                let owner =
                    self.sessions.get_mut(&session).expect("I20: a new ephemeral node's session lives");
                owner.ephemerals.insert(Arc::clone(&key));
            }
            NodeLifetime::Container | NodeLifetime::Ttl(_) => {
                self.expirable.insert(Arc::clone(&key));
            }
            // A persistent node needs no index. `Lingering` (an ephemeral node that outlives its expired
            // session) can't occur for a new node.
            NodeLifetime::None | NodeLifetime::Lingering { .. } => {}
        }

        let bytes = node.data_len();
        self.data_bytes += path.len() + bytes;
        let replaced = self.nodes.insert(key, Arc::new(node));
        assert!(replaced.is_none(), "I21: a new node has a new name");
        self.note_usage(path, QuotaUsage::new(1, bytes));
        self.begin_quota(path);
    }

    fn new_node(&self, data: Option<&Bytes>, acl: SharedAcl, owner: NodeLifetime) -> Node {
        Node {
            // For empty data use `Arc::default()`, which allocates nothing. Most parent nodes have empty
            // data.
            data: data.map(|data| if data.is_empty() { Arc::default() } else { Arc::from(&data[..]) }),
            acl,
            czxid: self.zxid,
            mzxid: self.zxid,
            pzxid: self.zxid,
            ctime_ms: self.time_ms,
            mtime_ms: self.time_ms,
            version: 0,
            aversion: 0,
            creates: 0,
            owner,
            children: 0,
        }
    }

    fn delete(
        &mut self,
        caller: &Caller<'_>,
        path: &str,
        version: i32,
        events: &mut Vec<NodeEvent>,
    ) -> Result<(), ErrorCode> {
        if ROOTS.contains(&path) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }

        let parent = self.nodes.get(parent_of(path)?).ok_or(ErrorCode::NO_NODE)?;
        // Check the permission before the node's existence, so that a client without the permission doesn't
        // learn which nodes exist.
        if !acl::allows(&parent.acl, perms::DELETE, caller.ids) {
            return Err(ErrorCode::NO_AUTH);
        }

        let node = self.nodes.get(path).ok_or(ErrorCode::NO_NODE)?;
        check_version(version, node.version)?;
        if node.children != 0 {
            return Err(ErrorCode::NOT_EMPTY);
        }

        self.remove_node(path, events);
        Ok(())
    }

    /// Removes a node without checks.
    pub(super) fn remove_node(&mut self, path: &str, events: &mut Vec<NodeEvent>) {
        let Some(node) = self.nodes.remove(path) else { return };
        self.data_bytes = self.data_bytes.saturating_sub(path.len() + node.data_len());
        match node.owner {
            NodeLifetime::Ephemeral(session) => {
                if let Some(session) = self.sessions.get_mut(&session) {
                    session.ephemerals.remove(path);
                }
            }
            NodeLifetime::Lingering { until_ms, .. } => {
                let indexed = self.lingering.remove(&(until_ms, Arc::from(path)));
                assert!(indexed.is_some(), "a lingering node is in its index");
            }
            NodeLifetime::Container | NodeLifetime::Ttl(_) => {
                let indexed = self.expirable.remove(path);
                assert!(indexed.is_some(), "a container or TTL node is in its index");
            }
            NodeLifetime::None => {}
        }

        events.push(event(EventType::NodeDeleted, path, &node.acl));
        let Some((parent_path, _)) = path::split(path) else { return };
        let zxid = self.zxid;
        if let Some(parent) = Self::node_mut(&mut self.nodes, parent_path) {
            parent.children = parent.children.saturating_sub(1);
            parent.pzxid = zxid;
            events.push(event(EventType::NodeChildrenChanged, parent_path, &parent.acl));
        }

        self.note_usage(path, QuotaUsage::new(0, 0).since(QuotaUsage::new(1, node.data_len())));
    }

    fn set_data(
        &mut self,
        caller: &Caller<'_>,
        path: &str,
        data: Option<&Bytes>,
        version: i32,
        events: &mut Vec<NodeEvent>,
    ) -> Result<Stat, ErrorCode> {
        let zxid = self.zxid;
        let time_ms = self.time_ms;
        let new_len = data.map_or(0, Bytes::len);
        let change_from = |old_len| QuotaUsage::new(0, new_len).since(QuotaUsage::new(0, old_len));

        // The quota is checked after the permission and before the version, as in ZooKeeper.
        let has_quotas = self.has_quotas();
        if has_quotas {
            let old_len = self.permitted(caller, path, perms::WRITE)?.data_len();
            self.check_quota(caller.ids, path, change_from(old_len))?;
        }

        let node = self.nodes.get_mut(path).ok_or_else(|| absence(path))?;
        check_permission(node, caller, perms::WRITE)?;
        check_version(version, node.version)?;

        let old_len = node.data_len();
        let node = Arc::make_mut(node);
        node.set_data(data.map(|data| &data[..]));
        node.version = next_version(node.version);
        node.mzxid = zxid;
        node.mtime_ms = time_ms;
        events.push(event(EventType::NodeDataChanged, path, &node.acl));
        let stat = node.stat();

        self.data_bytes = self.data_bytes + new_len - old_len;
        if has_quotas {
            self.note_usage(path, change_from(old_len));
        }
        Ok(stat)
    }

    fn set_acl(
        &mut self,
        caller: &Caller<'_>,
        path: &str,
        given: &[Acl],
        version: i32,
    ) -> Result<Stat, ErrorCode> {
        let path = validated(path)?;
        let resolved = acl::resolve(given, caller.ids).ok_or(ErrorCode::INVALID_ACL)?;
        let node = self.permitted(caller, path, perms::ADMIN)?;
        check_version(version, node.aversion)?;

        let resolved = self.shared(resolved);
        let node = Self::node_mut(&mut self.nodes, path).ok_or(ErrorCode::NO_NODE)?;
        node.acl = resolved;
        node.aversion = next_version(node.aversion);
        Ok(node.stat())
    }

    fn permitted(&self, caller: &Caller<'_>, path: &str, perm: i32) -> Result<&Node, ErrorCode> {
        let node = self.nodes.get(path).ok_or_else(|| absence(path))?;
        check_permission(node, caller, perm)?;
        Ok(node)
    }
}

fn validated(path: &str) -> Result<&str, ErrorCode> {
    if path::is_valid(path) { Ok(path) } else { Err(ErrorCode::BAD_ARGUMENTS) }
}

/// The error for a path without a node. A node's path was validated at its creation, so only a path without a
/// node needs that check.
fn absence(path: &str) -> ErrorCode {
    validated(path).err().unwrap_or(ErrorCode::NO_NODE)
}

fn check_permission(node: &Node, caller: &Caller<'_>, perm: i32) -> Result<(), ErrorCode> {
    if acl::allows(&node.acl, perm, caller.ids) { Ok(()) } else { Err(ErrorCode::NO_AUTH) }
}

const fn owner_of(kind: CreateKind, session: SessionId) -> NodeLifetime {
    match kind {
        CreateKind::Persistent | CreateKind::PersistentSequential => NodeLifetime::None,
        CreateKind::Ephemeral | CreateKind::EphemeralSequential => NodeLifetime::Ephemeral(session),
        CreateKind::Container => NodeLifetime::Container,
        CreateKind::Ttl(ttl_ms) | CreateKind::TtlSequential(ttl_ms) => NodeLifetime::Ttl(ttl_ms),
    }
}

const fn check_version(expected: i32, found: i32) -> Result<(), ErrorCode> {
    if expected == -1 || expected == found { Ok(()) } else { Err(ErrorCode::BAD_VERSION) }
}

/// The next node version, skipping -1, which means "any version" in requests (ZOOKEEPER-4743).
const fn next_version(version: i32) -> i32 {
    match version.wrapping_add(1) {
        -1 => 0,
        next => next,
    }
}

/// The parent of a path that may be malformed. Only the checks that ZooKeeper makes at this point are made.
/// ZooKeeper validates the whole path later, so errors such as `NO_NODE` for the parent take precedence.
fn parent_of(path: &str) -> Result<&str, ErrorCode> {
    if path.contains('\0') {
        return Err(ErrorCode::BAD_ARGUMENTS);
    }

    let (parent, _) = path.rsplit_once('/').ok_or(ErrorCode::BAD_ARGUMENTS)?;
    Ok(if parent.is_empty() { "/" } else { parent })
}

fn event(event: EventType, path: &str, acl: &SharedAcl) -> NodeEvent {
    NodeEvent { event: WatchEvent { event, path: path.to_owned() }, acl: Arc::clone(acl) }
}
