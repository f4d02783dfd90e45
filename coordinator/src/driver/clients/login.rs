//! Who a client is: a server by its certificate, or a registry user by digest, SASL DIGEST-MD5 or certificate.

use std::time::{Duration, Instant};

use loggos_protocol::ids::Zxid;
use loggos_protocol::registry::policy_path;
use loggos_protocol::zookeeper::{ErrorCode, Id, JuteError, Reply, Request};
use loggos_trust::sasl::{self, digest_md5};
use loggos_trust::{Mode, RegistryUser, Subject};

use crate::client_log::Reason;
use crate::driver::replica::Replica;
use crate::wire::access;
use crate::wire::request::{self, Transport};

/// In mode `required`, a client has this long to log in.
const LOGIN_DEADLINE: Duration = Duration::from_secs(10);

/// The identities of one connection.
pub(super) struct Login {
    /// For the nodes' ACLs: its address, and the identities that it has proved.
    pub ids: Vec<Id>,
    is_tls: bool,
    user: Option<User>,
    /// The nonce of an unanswered SASL challenge.
    nonce: Option<String>,
    since: Instant,
    /// Whether all its requests, and so all its watches, were checked.
    always_checked: bool,
}

struct User {
    name: String,
    path: String,
    modified: Zxid,
    record: RegistryUser,
}

impl Login {
    pub fn new(replica: &Replica, transport: &Transport) -> Self {
        // For ACLs, an IPv4 client on an IPv6 socket is an IPv4 client.
        let mut ids = vec![id("ip", &transport.peer.ip().to_canonical().to_string())];
        let mut user = None;
        match &transport.subject {
            Some(Subject::Server) => ids.push(id("super", "")),
            Some(Subject::User { name, issued_at }) => {
                user = find_user(replica, name).filter(|user| user.record.not_before <= *issued_at);
                ids.extend(user.as_ref().map(|_| id("x509", &transport.distinguished_name)));
            }
            None => {}
        }
        Self { ids, is_tls: transport.is_tls, user, nonce: None, since: Instant::now(), always_checked: true }
    }

    /// Whether it is a server, or has proved `--super-digest`.
    pub fn is_super(&self) -> bool {
        self.ids.iter().any(|id| id.scheme == "super")
    }

    /// Whether mode `required` would serve it.
    pub fn is_authenticated(&self) -> bool {
        self.is_tls && (self.user.is_some() || self.is_super())
    }

    /// Checks a request against the mode and the user's subtrees.
    pub fn authorize(
        &mut self,
        replica: &Replica,
        request: &mut Result<Request, JuteError>,
    ) -> Result<(), Reason> {
        if replica.trust.mode() != Mode::Required || self.is_super() {
            self.always_checked = false;
            return Ok(());
        }
        match (&self.user, request) {
            (None, Ok(request)) if access::permits(None, request) => Ok(()),
            (None, _) => Err(Reason::NoLogin),
            (Some(user), Ok(request)) => {
                access::drop_forbidden_watches(&user.record, request);
                let is_permitted = access::permits(Some(&user.record), request);
                if is_permitted { Ok(()) } else { Err(Reason::Forbidden { user: user.name.clone() }) }
            }
            // It is refused as malformed.
            (Some(_), Err(_)) => Ok(()),
        }
    }

    /// Handles `addauth`. As in ZooKeeper every digest is an identity for ACLs, but only a user's password logs in.
    pub fn add_auth(&mut self, replica: &Replica, scheme: &str, auth: &[u8]) -> Result<Reply, ErrorCode> {
        if scheme == "x509" && self.ids.iter().any(|id| id.scheme == scheme) {
            return Ok(Reply::Empty);
        }
        let proved = request::prove(scheme, auth, replica.options.super_digest.as_deref())?;
        self.ids = request::with_proved(&self.ids, proved)?;
        if scheme == "digest"
            && self.user.is_none()
            && let Some((name, password)) = String::from_utf8_lossy(auth).split_once(':')
        {
            self.user = find_user(replica, name).filter(|user| user.record.has_password(name, password));
        }
        Ok(Reply::Empty)
    }

    /// Handles a SASL token. The reply's token has the same encoding as a path.
    pub fn sasl(&mut self, replica: &Replica, token: &[u8]) -> Result<Reply, ErrorCode> {
        let reply = match self.nonce.take() {
            Some(nonce) => self.verify_response(replica, &nonce, token),
            None if token.is_empty() && replica.trust.credentials().is_some() => {
                Some(digest_md5::challenge(self.nonce.insert(sasl::nonce())))
            }
            None => None,
        };
        reply.map(Reply::Path).ok_or(ErrorCode::AUTH_FAILED)
    }

    fn verify_response(&mut self, replica: &Replica, nonce: &str, token: &[u8]) -> Option<String> {
        let response = digest_md5::Response::parse(token)?;
        let user = find_user(replica, response.user())?;
        let reply = response.verify(nonce, &user.record.password_hash?)?;
        self.ids = request::with_proved(&self.ids, vec![id("sasl", &user.name)]).ok()?;
        self.user.get_or_insert(user);
        Some(reply)
    }

    /// Why the connection must end, if it must.
    pub fn revocation(&self, replica: &Replica) -> Option<Reason> {
        let is_changed =
            |user: &User| replica.tree.stat(&user.path).is_none_or(|stat| stat.mzxid != user.modified);
        let is_checked = replica.trust.mode() == Mode::Required && !self.is_super();
        if self.user.as_ref().is_some_and(is_changed) || (is_checked && !self.always_checked) {
            return Some(Reason::Revoked);
        }
        (is_checked && self.user.is_none() && self.since.elapsed() > LOGIN_DEADLINE)
            .then_some(Reason::NoLogin)
    }
}

fn id(scheme: &str, id: &str) -> Id {
    Id { scheme: scheme.to_owned(), id: id.to_owned() }
}

fn find_user(replica: &Replica, name: &str) -> Option<User> {
    let (credentials, path) = (replica.trust.credentials()?, policy_path::registry_user(name)?);
    let record = RegistryUser::open(&replica.tree.data(&path)?, credentials.secret(), &path)?;
    Some(User { name: name.to_owned(), modified: replica.tree.stat(&path)?.mzxid, path, record })
}
