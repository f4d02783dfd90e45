//! Classifies requests, turns writes into commands of the tree, and evaluates reads. Pure: the driver (the
//! task that runs Paxos and the tree) decides when each request is processed.
//!
//! Source: ZooKeeper 3.9's `FinalRequestProcessor`.

use core::net::SocketAddr;
use std::time::Instant;

use base64::Engine as _;
use bytes::Bytes;
use loggos_budget::Permit;
use loggos_protocol::ids::SessionId;
use loggos_protocol::zookeeper::request::{Create, SetWatches};
use loggos_protocol::zookeeper::{
    ErrorCode, EventType, Id, JuteError, PartReply, Reply, Request, RequestHeader, WatchEvent, code::op,
};
use loggos_trust::Subject;
use sha1::{Digest as _, Sha1};

use crate::peer::handshake::ReconfigRequest;
use crate::tree::{
    CommandResult, CreateKind, MultiOpResult, SessionSetting, SessionStamp, Tree, TreeCommand, TreeWrite,
    login_schemes_mark, with_quotas,
};
use crate::watches::{ConnectionId, TooManyWatches, WatchKind, ZkWatchManager};

/// addWatch's mode of a persistent watch.
const MODE_PERSISTENT: i32 = 0;
/// addWatch's mode of a persistent watch of a whole subtree.
const MODE_RECURSIVE: i32 = 1;
/// The most authenticated identities, as from `addauth`, that one connection may have.
const IDENTITIES_MAX: usize = 64;
/// The most bytes of a connection's identities. The identities are copied into the log entry of each of the
/// connection's writes, and a small request must not become a large entry.
const IDENTITIES_BYTES_MAX: usize = 4 << 10;
/// The most bytes of data and names in the reply to a multiRead. ZooKeeper has no limit, but its Java client
/// never accepted more by default, and a short request can name a large node thousands of times.
const MULTI_READ_BYTES_MAX: usize = 4 << 20;

/// What the socket and its TLS handshake reveal about a client.
#[derive(Debug)]
pub(crate) struct ClientTransport {
    pub peer: SocketAddr,
    pub is_tls: bool,
    /// Whether the client is a broker, and so is served before other clients.
    pub is_broker: bool,
    /// Whom the client's TLS certificate identifies, such as a server of this cluster. `None` without a
    /// trusted certificate.
    pub subject: Option<Subject>,
    /// The subject name in the client's TLS certificate, formatted as Java does. Empty without a certificate.
    pub distinguished_name: String,
}

/// The receiving server's settings for turning a write into a log entry. Those that affect the outcome are
/// stored in the entry, so that all replicas apply it alike.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteRules {
    /// Whether hard quotas are enforced on the write.
    pub quotas_bind: bool,
    /// Whether the write's ACLs may use the schemes `sasl` and `x509`.
    pub login_schemes: bool,
    /// The longest entry, in bytes, that the ledger (the Paxos log on disk) accepts.
    pub entry_bytes_max: usize,
}

/// A request as it was read from its socket.
#[derive(Debug)]
pub(crate) struct IncomingZkRequest {
    pub header: RequestHeader,
    pub request: Result<Request, JuteError>,
    pub at: Instant,
    /// The request's reservation in the process's memory budget for requests. It is released when the
    /// response is ready.
    pub permit: Option<Permit>,
}

/// A client's request, classified by how the server handles it.
pub(crate) enum ClassifiedRequest {
    /// A ping. Unlike other requests, it doesn't wait for the replies to the client's earlier requests.
    Ping,
    /// A write or a session's close. `entry` is the encoded command to propose to the replicated log, and
    /// `shape` says how to build the reply. With `last`, the connection is closed after the reply.
    Command { entry: Bytes, shape: ReplyShape, last: bool },
    /// An `addauth`.
    Auth { scheme: String, auth: Bytes },
    /// A step of a SASL login.
    Sasl(Bytes),
    /// A membership change.
    Reconfig(ReconfigRequest),
    /// A read, which is evaluated on the local tree.
    Read(Request),
    /// An authentication request that can't be decoded. The connection is closed without a response.
    Malformed,
    /// A request that fails with the error `code`, without entering the replicated log. With `last`, the
    /// connection is closed after the reply.
    Rejected { code: ErrorCode, last: bool },
}

/// The form of a write's reply, which depends on the requested operation.
pub(crate) struct ReplyShape {
    op: i32,
    /// For a multi, the opcode of each of its operations. Otherwise empty.
    parts: Vec<i32>,
}

/// Decides how the server handles a request with the opcode `code`. A write is encoded as a log entry, with
/// the client's identities `ids`, the server's `rules`, and `stamp`: the connection id and sequence number by
/// which the tree drops duplicates.
pub(crate) fn classify(
    code: i32,
    request: Result<Request, JuteError>,
    session: SessionId,
    stamp: SessionStamp,
    rules: WriteRules,
    ids: &[Id],
) -> ClassifiedRequest {
    let unimplemented = ClassifiedRequest::Rejected { code: ErrorCode::UNIMPLEMENTED, last: true };
    let request = match request {
        Ok(request) => request,
        Err(JuteError::UnknownOperation { .. }) => return unimplemented,
        // As in ZooKeeper, a `check` outside a multi fails as unimplemented, even if its body can't be
        // decoded.
        Err(_) if code == op::CHECK => return unimplemented,
        // A malformed authentication ends the connection.
        Err(_) if matches!(code, op::AUTH | op::SASL) => return ClassifiedRequest::Malformed,
        // ZooKeeper gives a multi its place in the write order before decoding it, so a malformed multi goes
        // through the log too.
        Err(_) if code == op::MULTI => {
            let write = TreeWrite::Rejected(ErrorCode::MARSHALLING_ERROR);
            let entry = TreeCommand::Write { session, stamp, ids: ids.to_vec(), write }.encode();
            return ClassifiedRequest::Command {
                entry,
                shape: ReplyShape { op: code, parts: Vec::new() },
                last: false,
            };
        }
        Err(_) => return ClassifiedRequest::Rejected { code: ErrorCode::MARSHALLING_ERROR, last: false },
    };

    let mut shape = ReplyShape { op: request.op(), parts: Vec::new() };
    let write = match request {
        Request::Ping => return ClassifiedRequest::Ping,
        Request::Auth { scheme, auth, .. } => return ClassifiedRequest::Auth { scheme, auth },
        Request::CloseSession => {
            return ClassifiedRequest::Command {
                entry: TreeCommand::Close { session, stamp }.encode(),
                shape,
                last: true,
            };
        }
        Request::Check { .. } | Request::DeleteContainer { .. } => return unimplemented,
        Request::Sasl { token } => return ClassifiedRequest::Sasl(token),
        Request::Reconfig { joining, leaving, members, config } => {
            let identities = ids.iter().map(|id| (id.scheme.clone(), id.id.clone())).collect();
            return ClassifiedRequest::Reconfig(ReconfigRequest {
                joining,
                leaving,
                members,
                version: config,
                identities,
            });
        }
        // If ZooKeeper couldn't decode one of the operations, the whole multi fails with a marshalling error.
        Request::Multi(parts) if parts.iter().any(is_unreadable) => {
            TreeWrite::Rejected(ErrorCode::MARSHALLING_ERROR)
        }
        Request::Multi(parts) => {
            let parts: Vec<Request> = parts.into_iter().map(normalized).collect();
            shape.parts = parts.iter().map(Request::op).collect();
            TreeWrite::Multi(parts.into_iter().map(write_of).collect())
        }
        Request::Create(_) | Request::Delete { .. } | Request::SetData { .. } | Request::SetAcl { .. } => {
            write_of(request)
        }
        read => return ClassifiedRequest::Read(read),
    };

    let mut ids = with_quotas(ids, rules.quotas_bind);
    if rules.login_schemes {
        ids.push(login_schemes_mark());
    }
    let entry = TreeCommand::Write { session, stamp, ids, write }.encode();
    if entry.len() > rules.entry_bytes_max {
        // Reject a write that is too long for the replicated log. That can happen because the operator may
        // set the limit on request frames above the limit on log entries.
        return ClassifiedRequest::Rejected { code: ErrorCode::MARSHALLING_ERROR, last: false };
    }
    ClassifiedRequest::Command { entry, shape, last: false }
}

/// Whether ZooKeeper fails to decode this part of a multi: unknown create flags, or TTL flags without a TTL.
fn is_unreadable(part: &Request) -> bool {
    matches!(part, Request::Create(create) if create.ttl_ms.is_none() && !(0..=4).contains(&create.flags))
}

/// An operation of a multi as ZooKeeper interprets it: a create's flags, not its opcode, decide whether the
/// node is a container, a TTL node or an ordinary node.
fn normalized(part: Request) -> Request {
    match part {
        Request::Create(create) => Request::Create(match create.flags {
            5 | 6 => create,
            4 => Create { op: op::CREATE_CONTAINER, ttl_ms: None, ..create },
            _ if create.ttl_ms.is_some() => Create { op: op::CREATE, ttl_ms: None, ..create },
            _ => create,
        }),
        other => other,
    }
}

/// The tree's form of one write. Unknown create flags are rejected.
fn write_of(request: Request) -> TreeWrite {
    match request {
        // As in ZooKeeper, `createContainer` creates a container even if its flags say persistent or
        // ephemeral. Sequential flags are rejected.
        Request::Create(Create { op: op::CREATE_CONTAINER, path, data, acl, flags: 0 | 1, .. }) => {
            TreeWrite::Create { path, data, acl, kind: CreateKind::Container }
        }
        Request::Create(Create { op: op::CREATE_CONTAINER, flags: 2 | 3, .. }) => {
            TreeWrite::Rejected(ErrorCode::BAD_ARGUMENTS)
        }
        Request::Create(Create { path, data, acl, flags, ttl_ms, .. }) => {
            match CreateKind::from_flags(flags, ttl_ms) {
                Some(kind) => TreeWrite::Create { path, data, acl, kind },
                None => TreeWrite::Rejected(ErrorCode::BAD_ARGUMENTS),
            }
        }
        Request::Delete { path, version } => TreeWrite::Delete { path, version },
        Request::SetData { path, data, version } => TreeWrite::SetData { path, data, version },
        Request::SetAcl { path, acl, version } => TreeWrite::SetAcl { path, acl, version },
        Request::Check { path, version } => TreeWrite::Check { path, version },
        _ => TreeWrite::Rejected(ErrorCode::BAD_ARGUMENTS),
    }
}

/// The reply to a write, in the form of its operation.
pub(crate) fn write_reply(
    shape: &ReplyShape,
    outcome: Result<CommandResult, ErrorCode>,
) -> Result<Reply, ErrorCode> {
    Ok(match outcome? {
        CommandResult::Created { path, stat: _ } if shape.op == op::CREATE => Reply::Path(path),
        CommandResult::Created { path, stat } => Reply::PathStat(path, stat),
        CommandResult::Changed(stat) => Reply::Stat(stat),
        CommandResult::Done | CommandResult::Session(_) => Reply::Empty,
        CommandResult::Parts(parts) => Reply::Parts(
            parts
                .into_iter()
                .zip(&shape.parts)
                .map(|(part, code)| match part {
                    MultiOpResult::Created { path, stat: _ } if *code == op::CREATE => {
                        PartReply::Create(path)
                    }
                    MultiOpResult::Created { path, stat } => PartReply::Create2(path, stat),
                    MultiOpResult::Changed(stat) => PartReply::SetData(stat),
                    MultiOpResult::Deleted => PartReply::Delete,
                    MultiOpResult::Checked => PartReply::Check,
                    MultiOpResult::Failed(code) => PartReply::Error(code),
                })
                .collect(),
        ),
    })
}

/// The identities that a client gains by an `addauth` with this `scheme` and the credentials `auth`. A digest
/// that equals `super_digest` also grants the `super` identity.
pub(crate) fn prove(scheme: &str, auth: &[u8], super_digest: Option<&str>) -> Result<Vec<Id>, ErrorCode> {
    let id = |scheme: &str, id: String| Id { scheme: scheme.to_owned(), id };
    match scheme {
        "digest" => {
            let text = std::str::from_utf8(auth).map_err(|_| ErrorCode::AUTH_FAILED)?;
            let user = text.split(':').next().unwrap_or_default();
            let hash = base64::engine::general_purpose::STANDARD.encode(Sha1::digest(auth));
            let digest = format!("{user}:{hash}");
            let mut proved = Vec::new();
            if super_digest == Some(&digest) {
                proved.push(id("super", String::new()));
            }
            proved.push(id("digest", digest));
            Ok(proved)
        }
        // `addauth ip` succeeds but adds nothing: the connection already has its own address as an identity,
        // and can't claim another.
        "ip" => Ok(Vec::new()),
        _ => Err(ErrorCode::AUTH_FAILED),
    }
}

/// A connection's identities after an authentication: its `own`, and the newly `proved`.
///
/// # Errors
/// `AUTH_FAILED` when they are too many or too long.
pub(crate) fn with_proved(own: &[Id], proved: Vec<Id>) -> Result<Vec<Id>, ErrorCode> {
    let mut all = own.to_vec();
    all.extend(proved.into_iter().filter(|id| !own.contains(id)));
    let bytes: usize = all.iter().map(|id| id.scheme.len() + id.id.len()).sum();
    let fits = all.len() <= IDENTITIES_MAX && bytes <= IDENTITIES_BYTES_MAX;
    if fits { Ok(all) } else { Err(ErrorCode::AUTH_FAILED) }
}

/// Evaluates requests that don't change the tree.
pub(crate) struct TreeReader<'a> {
    pub tree: &'a Tree,
    pub watches: &'a mut ZkWatchManager,
    pub connection: ConnectionId,
    pub session: SessionId,
    pub ids: &'a [Id],
    /// The watch events that a reconnecting client has missed, which `setWatches` finds. They are to be sent
    /// before the reply.
    pub missed: Vec<WatchEvent>,
}

impl TreeReader<'_> {
    /// Evaluates a read, and sets the watches that it requests.
    pub fn read(&mut self, request: Request) -> Result<Reply, ErrorCode> {
        if let Request::GetData { path, .. } | Request::Exists { path, .. } = &request
            && let Some(setting) = SessionSetting::at(path)
        {
            let (data, stat) = self.tree.setting(self.session, setting);
            let with_data = matches!(request, Request::GetData { .. });
            return Ok(if with_data { Reply::Data(Some(data), stat) } else { Reply::Stat(stat) });
        }

        match request {
            Request::GetData { path, watch } => {
                let (data, stat) = self.tree.get_data(&path, self.ids)?;
                self.watch(watch, WatchKind::Data, &path)?;
                Ok(Reply::Data(data, stat))
            }
            Request::Exists { path, .. } if path.contains('\0') => Err(ErrorCode::BAD_ARGUMENTS),
            Request::Exists { path, watch } => {
                let found = self.tree.exists(&path, self.ids);
                // `exists` also sets its watch if the node is missing. That watch fires when the node is
                // created.
                if found.is_ok() || found == Err(ErrorCode::NO_NODE) {
                    self.watch(watch, WatchKind::Data, &path)?;
                }
                found.map(Reply::Stat)
            }
            Request::GetChildren { path, watch } => {
                let (names, _) = self.tree.children(&path, self.ids)?;
                self.watch(watch, WatchKind::Child, &path)?;
                Ok(Reply::Names(names))
            }
            Request::GetChildren2 { path, watch } => {
                let (names, stat) = self.tree.children(&path, self.ids)?;
                self.watch(watch, WatchKind::Child, &path)?;
                Ok(Reply::NamesStat(names, stat))
            }
            Request::GetAcl { path } => {
                let (acl, stat) = self.tree.get_acl(&path, self.ids)?;
                Ok(Reply::Acl(acl, stat))
            }
            Request::Sync { path } => Ok(Reply::Path(path)),
            Request::MultiRead(parts) => self.read_parts(parts),
            Request::GetEphemerals { prefix } => {
                let all = matches!(prefix.trim(), "" | "/");
                Ok(Reply::Names(self.tree.ephemerals(self.session, if all { "" } else { &prefix })))
            }
            Request::GetAllChildrenNumber { path } => {
                self.tree.descendants(&path, self.ids).map(|count| Reply::Number(clamped(count)))
            }
            Request::WhoAmI => Ok(Reply::Ids(self.ids.iter().map(shown).collect())),
            other => self.handle_watches(other),
        }
    }

    fn handle_watches(&mut self, request: Request) -> Result<Reply, ErrorCode> {
        match request {
            Request::AddWatch { path, mode } => {
                let kind = match mode {
                    MODE_PERSISTENT => WatchKind::Persistent,
                    MODE_RECURSIVE => WatchKind::Recursive,
                    // An unknown mode is a marshalling error, because ZooKeeper detects it while decoding the
                    // request.
                    _ => return Err(ErrorCode::MARSHALLING_ERROR),
                };
                self.watch(true, kind, &path)?;
                Ok(Reply::Number(0))
            }
            Request::CheckWatches { path, kind } => {
                let kinds = WatchKind::of_type(kind).ok_or(ErrorCode::MARSHALLING_ERROR)?;
                let found = self.watches.has(self.connection, kinds, &path);
                if found { Ok(Reply::Empty) } else { Err(ErrorCode::NO_WATCHER) }
            }
            Request::RemoveWatches { path, kind } => {
                let kinds = WatchKind::of_type(kind).ok_or(ErrorCode::MARSHALLING_ERROR)?;
                let found = self.watches.remove(self.connection, kinds, &path);
                if found { Ok(Reply::Empty) } else { Err(ErrorCode::NO_WATCHER) }
            }
            Request::SetWatches(watches) | Request::SetWatches2(watches) => {
                self.set_watches(watches)?;
                Ok(Reply::Empty)
            }
            _ => Err(ErrorCode::UNIMPLEMENTED),
        }
    }

    /// Evaluates a multiRead. A reply that is too long fails as a whole, because an error in one part would
    /// look as if that part's node were unreadable.
    fn read_parts(&mut self, parts: Vec<Request>) -> Result<Reply, ErrorCode> {
        let mut bytes = 0;
        let mut replies = Vec::with_capacity(parts.len());
        for part in parts {
            let reply = self.read_part(part);
            // Only data and names are counted, since the rest of a reply is proportional to the request.
            bytes += match &reply {
                PartReply::Data(Some(data), _) => data.len(),
                PartReply::Names(names) => names.iter().map(String::len).sum(),
                _ => 0,
            };
            if bytes > MULTI_READ_BYTES_MAX {
                return Err(ErrorCode::MARSHALLING_ERROR);
            }
            replies.push(reply);
        }
        Ok(Reply::Parts(replies))
    }

    /// Evaluates one operation of a multiRead. As in ZooKeeper, no watch is set, even if the operation
    /// requests one.
    fn read_part(&mut self, part: Request) -> PartReply {
        let part = match part {
            Request::GetData { path, .. } => Request::GetData { path, watch: false },
            Request::GetChildren { path, .. } => Request::GetChildren { path, watch: false },
            other => other,
        };
        match self.read(part) {
            Ok(Reply::Data(data, stat)) => PartReply::Data(data, stat),
            Ok(Reply::Names(names)) => PartReply::Names(names),
            Ok(_) => PartReply::Error(ErrorCode::MARSHALLING_ERROR),
            Err(code) => PartReply::Error(code),
        }
    }

    fn watch(&mut self, is_requested: bool, kind: WatchKind, path: &str) -> Result<(), ErrorCode> {
        if is_requested {
            self.watches
                .add(self.connection, kind, path)
                .map_err(|TooManyWatches| ErrorCode::THROTTLED_OP)?;
        }
        Ok(())
    }

    /// Restores a reconnected client's watches, or queues the events that it has missed since
    /// `relative_zxid`.
    fn set_watches(&mut self, watches: SetWatches) -> Result<(), ErrorCode> {
        let since = watches.relative_zxid;
        for path in watches.data {
            match self.tree.stat(&path) {
                None => self.missed(EventType::NodeDeleted, path),
                Some(stat) if stat.mzxid > since => self.missed(EventType::NodeDataChanged, path),
                Some(_) => self.watch(true, WatchKind::Data, &path)?,
            }
        }
        for path in watches.exist {
            match self.tree.stat(&path) {
                Some(_) => self.missed(EventType::NodeCreated, path),
                None => self.watch(true, WatchKind::Data, &path)?,
            }
        }
        for path in watches.child {
            match self.tree.stat(&path) {
                None => self.missed(EventType::NodeDeleted, path),
                Some(stat) if stat.pzxid > since => self.missed(EventType::NodeChildrenChanged, path),
                Some(_) => self.watch(true, WatchKind::Child, &path)?,
            }
        }
        for path in watches.persistent {
            self.watch(true, WatchKind::Persistent, &path)?;
        }
        for path in watches.recursive {
            self.watch(true, WatchKind::Recursive, &path)?;
        }
        Ok(())
    }

    /// Queues a watch event that a reconnecting client has missed, unless the client may not read the node.
    /// Events of ordinary watches are filtered in the same way.
    fn missed(&mut self, event: EventType, path: String) {
        if self.tree.exists(&path, self.ids) == Err(ErrorCode::NO_AUTH) {
            return;
        }
        self.missed.push(WatchEvent { event, path });
    }
}

/// An identity as whoAmI shows it. A digest is reduced to its user.
fn shown(id: &Id) -> Id {
    match id.scheme.as_str() {
        "digest" => {
            Id { scheme: id.scheme.clone(), id: id.id.split(':').next().unwrap_or_default().to_owned() }
        }
        _ => id.clone(),
    }
}

fn clamped(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
