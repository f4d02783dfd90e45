//! Authenticates and authorizes a client: a server by its certificate, or a registry user (a user of the
//! coordinator's tree) by digest, SASL DIGEST-MD5 or certificate.

use std::time::{Duration, Instant};

use loggos_protocol::ids::Zxid;
use loggos_protocol::quota::ClientEntity;
use loggos_protocol::registry::access::entity_path;
use loggos_protocol::registry::policy_path;
use loggos_protocol::zookeeper::{ErrorCode, Id, JuteError, Reply, Request};
use loggos_trust::sasl::{self, digest_md5};
use loggos_trust::{Mode, RegistryUser, Subject};

use crate::client_log::ClientProblem;
use crate::driver::replica::TreeReplica;
use crate::wire::access;
use crate::wire::request::{self, ClientTransport};

/// In security mode `required`, a client has this long to log in.
const LOGIN_DEADLINE: Duration = Duration::from_secs(10);
/// The tolerance, in seconds, between a user's creation and the issue time of its certificate. The command
/// that does both takes time, and the clocks may differ.
const CREATION_SLACK: i64 = 5;
/// The most characters of a failed login's user name that are kept for the logs.
const NAME_MAX: usize = 400;

/// An attempt to log in that has failed.
pub(super) struct FailedLogin {
    pub mechanism: &'static str,
    pub user: Option<String>,
}

impl FailedLogin {
    fn new(mechanism: &'static str, user: Option<&str>) -> Self {
        Self { mechanism, user: user.map(|name| name.chars().take(NAME_MAX).collect()) }
    }
}

/// The authentication state of one client connection.
pub(super) struct ClientAuthState {
    /// The identities that the nodes' ACLs are checked against: the client's IP address, and those that the
    /// client has proved.
    pub ids: Vec<Id>,
    is_tls: bool,
    user: Option<User>,
    /// The nonce of a pending SASL challenge.
    nonce: Option<String>,
    since: Instant,
    /// Whether every request so far was authorized under security mode `required`. If not, the client may
    /// hold watches on forbidden nodes.
    always_checked: bool,
    /// Whether the client has resumed an existing session instead of creating one. Such a session may own
    /// ephemeral nodes that were created under another login.
    has_resumed: bool,
    /// The last login attempt, if it has failed and is not reported yet.
    pub failure: Option<FailedLogin>,
}

struct User {
    name: String,
    path: String,
    modified: Zxid,
    record: RegistryUser,
}

impl ClientAuthState {
    pub fn new(replica: &TreeReplica, transport: &ClientTransport, has_resumed: bool) -> Self {
        // For ACLs, an IPv4 client on an IPv6 socket is an IPv4 client.
        let mut ids = vec![id("ip", &transport.peer.ip().to_canonical().to_string())];
        let mut user = None;
        let mut failure = None;
        match &transport.subject {
            Some(Subject::Server) => ids.push(id("super", "")),
            Some(subject) => {
                user = holder(replica, subject);
                if user.is_some() {
                    ids.push(id("x509", &transport.distinguished_name));
                } else {
                    failure = Some(FailedLogin::new("certificate", subject.user_name()));
                }
            }
            None => {}
        }

        let is_tls = transport.is_tls;
        let since = Instant::now();
        Self { ids, is_tls, user, nonce: None, since, always_checked: true, has_resumed, failure }
    }

    /// Whether the client is a server of this cluster, or has proved `--super-digest`.
    pub fn is_super(&self) -> bool {
        self.ids.iter().any(|id| id.scheme == "super")
    }

    /// Whether the client uses TLS and has logged in, as security mode `required` demands.
    pub fn is_authenticated(&self) -> bool {
        self.is_tls && (self.user.is_some() || self.is_super())
    }

    /// Whether this connection's requests extend its session. In security mode `required`, a resumed session
    /// is extended only after a login. Otherwise a revoked user could keep its ephemeral nodes by
    /// reconnecting.
    pub fn keeps_session_alive(&self, replica: &TreeReplica) -> bool {
        !self.has_resumed || replica.trust.mode() != Mode::Required || self.is_authenticated()
    }

    /// Checks that the client may send `request`. In security mode `required`, the client must have logged
    /// in, and may access only the subtrees that its user was granted.
    ///
    /// TLS is not checked here: in security mode `required`, the server refuses a connection without it.
    pub fn authorize(
        &mut self,
        replica: &TreeReplica,
        request: &mut Result<Request, JuteError>,
    ) -> Result<(), ClientProblem> {
        if replica.trust.mode() != Mode::Required || self.is_super() {
            self.always_checked = false;
            return Ok(());
        }

        match (&self.user, request) {
            (None, Ok(request)) if access::permits(None, request) => Ok(()),
            (None, _) => Err(ClientProblem::NoLogin),
            (Some(user), Ok(request)) => {
                access::drop_forbidden_watches(&user.record, request);
                let is_permitted = access::permits(Some(&user.record), request);
                if is_permitted { Ok(()) } else { Err(ClientProblem::Forbidden { user: user.name.clone() }) }
            }
            // Let a logged-in user's undecodable request pass, because the caller rejects it as malformed.
            (Some(_), Err(_)) => Ok(()),
        }
    }

    /// Handles `addauth`. As in ZooKeeper, any digest is accepted and becomes an identity for ACL checks. The
    /// client also counts as logged in only if the digest has the name and password of a registered user.
    pub fn add_auth(&mut self, replica: &TreeReplica, scheme: &str, auth: &[u8]) -> Result<Reply, ErrorCode> {
        if scheme == "x509" && self.ids.iter().any(|id| id.scheme == scheme) {
            return Ok(Reply::Empty);
        }

        let proved = request::prove(scheme, auth, replica.options.super_digest.as_deref())?;
        self.ids = request::with_proved(&self.ids, proved)?;

        if scheme == "digest"
            && self.user.is_none()
            && let Some((name, password)) = String::from_utf8_lossy(auth).split_once(':')
        {
            let known = find_user(replica, name);
            let is_login = known.is_some() || replica.trust.mode() == Mode::Required;
            self.user = known.filter(|user| user.record.has_password(name, password));
            if is_login && self.user.is_none() && !self.is_super() {
                self.failure = Some(FailedLogin::new("digest", Some(name)));
            }
        }
        Ok(Reply::Empty)
    }

    /// Handles one step of a SASL DIGEST-MD5 login. The server's token is returned as `Reply::Path`, because
    /// on the wire it is encoded like a path.
    pub fn sasl(&mut self, replica: &TreeReplica, token: &[u8]) -> Result<Reply, ErrorCode> {
        let reply = match self.nonce.take() {
            Some(nonce) => {
                let response = digest_md5::Response::parse(token);
                let reply = response.as_ref().and_then(|response| self.verify(replica, &nonce, response));
                if reply.is_none() {
                    self.failure = Some(FailedLogin::new(
                        "DIGEST-MD5",
                        response.as_ref().map(digest_md5::Response::user),
                    ));
                }
                reply
            }
            None if token.is_empty() && replica.trust.credentials().is_some() => {
                let nonce = self.nonce.insert(sasl::nonce());
                Some(digest_md5::challenge(nonce))
            }
            None => None,
        };
        reply.map(Reply::Path).ok_or(ErrorCode::AUTH_FAILED)
    }

    fn verify(
        &mut self,
        replica: &TreeReplica,
        nonce: &str,
        response: &digest_md5::Response,
    ) -> Option<String> {
        let user = find_user(replica, response.user())?;
        let reply = response.verify(nonce, &user.record.password_hash?)?;

        self.ids = request::with_proved(&self.ids, vec![id("sasl", &user.name)]).ok()?;
        self.user.get_or_insert(user);
        Some(reply)
    }

    /// Why the connection must be closed, or `None` if its login is still valid.
    ///
    /// A login holds a copy of the user's record, so any change of the user's node ends the login. A client
    /// that was served before mode `required` began may hold forbidden watches, so the client must reconnect
    /// and set its watches again.
    pub fn revocation(&self, replica: &TreeReplica) -> Option<ClientProblem> {
        let is_changed =
            |user: &User| replica.tree.stat(&user.path).is_none_or(|stat| stat.mzxid != user.modified);
        let is_checked = replica.trust.mode() == Mode::Required && !self.is_super();
        if self.user.as_ref().is_some_and(is_changed) || (is_checked && !self.always_checked) {
            return Some(ClientProblem::Revoked);
        }
        if is_checked && self.user.is_none() && self.since.elapsed() > LOGIN_DEADLINE {
            return Some(ClientProblem::NoLogin);
        }
        None
    }
}

fn id(scheme: &str, id: &str) -> Id {
    Id { scheme: scheme.to_owned(), id: id.to_owned() }
}

/// The user that a certificate logs in as.
fn holder(replica: &TreeReplica, subject: &Subject) -> Option<User> {
    match subject {
        // Reject a certificate that was issued before the user's `not_before` time: it belongs to a deleted
        // or replaced user of the same name.
        Subject::RegistryUser { name, issued_at } => {
            find_user(replica, name).filter(|user| user.record.not_before <= *issued_at)
        }
        // A certificate from an earlier version doesn't say whether its holder is a Kafka user or a registry
        // user. Accept the certificate only if it was issued at this registry user's creation, and no Kafka
        // user of that name existed by then.
        Subject::UnmarkedUser { name, issued_at } => {
            let user = find_user(replica, name)?;
            let since = user.record.unmarked_since()?;
            let stored = replica.tree.stat(&user.path)?.mtime_ms / 1000;
            let is_own = (since..=since.max(stored).saturating_add(CREATION_SLACK)).contains(issued_at);

            // Check whether a Kafka user of this name existed when the certificate was issued. A Kafka user's
            // config node outlives the user, so the node's ctime shows when the name was first used.
            let namesake = replica.tree.stat(&entity_path(&ClientEntity::user(name)));
            let is_ambiguous =
                namesake.is_some_and(|node| node.ctime_ms / 1000 - CREATION_SLACK <= *issued_at);
            (is_own && !is_ambiguous).then_some(user)
        }
        Subject::Server | Subject::User { .. } | Subject::Superseded => None,
    }
}

fn find_user(replica: &TreeReplica, name: &str) -> Option<User> {
    let credentials = replica.trust.credentials()?;
    let path = policy_path::registry_user(name)?;
    let record = RegistryUser::open(&replica.tree.data(&path)?, credentials.secret(), &path)?;
    Some(User { name: name.to_owned(), modified: replica.tree.stat(&path)?.mzxid, path, record })
}
