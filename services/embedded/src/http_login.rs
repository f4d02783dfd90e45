//! Authenticates HTTP requests by Basic, Bearer or a client certificate, and authorizes the operators'
//! routes. Every route finds the [`Caller`] among the request's extensions. Those that act as the caller also
//! find its [`Rights`], and their responses end when the login does.
//!
//! A change must pass the port's [`Policy`]. The routes that act as the caller apply it themselves, since
//! some of their POSTs only read. For all other routes it is applied here.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::Poll;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{Extensions, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use loggos_broker::BrokerHandle;
use loggos_broker::authentication::{
    Authentication, AuthenticationGrant, Authenticator, log_failed_handshake,
};
use loggos_broker::security::{ClientIdentity, Principal, Security};
use loggos_console::{Policy, coordinator_routes};
use loggos_protocol::acl::{Operation, Resource};
use loggos_runtime::http::{self, OnApiPort, token};
use loggos_schema_registry::{Permission, Rights};
use loggos_trust::password::Password;
use loggos_trust::stream::{Stream, starts_with_tls};
use loggos_trust::{Mode, Subject, Trust};
use rustls::pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};

use crate::api;

#[derive(Clone, Debug)]
pub struct Caller {
    identity: ClientIdentity,
    address: SocketAddr,
    grant: AuthenticationGrant,
}

impl Caller {
    pub const fn identity(&self) -> &ClientIdentity {
        &self.identity
    }

    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

/// A caller's ACLs. They don't keep the broker alive, and allow nothing once it has stopped.
struct Acls(Caller, Weak<Security>);

impl Rights for Acls {
    fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let principal = &self.0.identity.principal;
        let host = self.0.address.ip();
        self.1.upgrade().is_some_and(|security| security.allows(principal, host, operation, resource))
    }

    fn recheck<'a>(&'a self, denied: &'a Permission) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(security) = self.1.upgrade() else { return false };
            security.authorize(&self.0.identity, self.0.address, denied.operation, denied.resource()).await
        })
    }

    fn audit(&self, action: &str, error: Option<&str>) {
        if let Some(security) = self.1.upgrade() {
            security.audit.http_command(&self.0.identity, self.0.address, action, error.map(str::to_owned));
        }
    }
}

/// The other end of a connection.
#[derive(Clone, Debug)]
struct Peer {
    address: SocketAddr,
    is_encrypted: bool,
    /// The broker's authentication of its certificate.
    grant: Option<AuthenticationGrant>,
    /// Its certificates, if no broker was running to check them.
    chain: Vec<CertificateDer<'static>>,
}

impl Peer {
    const fn plain(address: SocketAddr) -> Self {
        Self { address, is_encrypted: false, grant: None, chain: Vec::new() }
    }

    fn caller_with(&self, grant: AuthenticationGrant, mechanism: &'static str) -> Caller {
        let principal = grant.principal.clone();
        let is_encrypted = self.is_encrypted;
        let identity = ClientIdentity { principal, listener: "HTTP".into(), mechanism, is_encrypted };
        Caller { identity, address: self.address, grant }
    }

    /// A caller that no broker has checked: it has a certificate of the cluster's authority, or no login.
    fn caller_as(&self, principal: Principal, mechanism: &'static str) -> Caller {
        let grant = match principal {
            Principal::Guest => AuthenticationGrant::guest(),
            _ => AuthenticationGrant::by_certificate(principal, self.chain.clone()),
        };
        self.caller_with(grant, mechanism)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    /// Served without a login, also without TLS.
    Probe,
    /// What a browser requests first; any login is enough.
    Index,
    /// The console and the routes for applications, which act as the caller.
    AsCaller,
    Metrics,
    Cluster(Operation),
}

impl Route {
    /// A request that may change something, and doesn't act as the caller.
    const CHANGE: Self = Self::Cluster(Operation::Alter);

    fn of(request: &Request) -> Self {
        let path = request.uri().path();
        match (path, path.split('/').nth(1)) {
            ("/healthz" | "/readyz" | "/readyz/in-sync" | "/readyz/can-stop", _) => Self::Probe,
            ("/" | "/favicon.ico", _) => Self::Index,
            (_, Some("ui" | "api")) => Self::AsCaller,
            (_, Some(first)) if api::serves(first) => Self::AsCaller,
            _ if !request.method().is_safe() => Self::CHANGE,
            _ if coordinator_routes::is_change(path) => Self::CHANGE,
            ("/metrics", _) => Self::Metrics,
            _ => Self::Cluster(Operation::Describe),
        }
    }
}

enum Rejection {
    Plaintext,
    Starting,
    NoLogin,
    NoUsers,
    Denied(Principal, Operation),
    ReadOnly,
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let forbidden = |why: &str| (StatusCode::FORBIDDEN, format!("{why}\n")).into_response();
        match self {
            Self::Plaintext => {
                forbidden("this server requires TLS: use https:// and trust <data-dir>/ca.pem")
            }
            Self::NoUsers => forbidden(
                "a server without a broker takes the cluster's secret, or for /metrics a client certificate",
            ),
            Self::Denied(principal, operation) => {
                forbidden(&format!("{principal} may not {operation:?} the cluster: see loggos acl"))
            }
            Self::ReadOnly => forbidden("this port is read-only; see --console and docs/reference/ports.md"),
            Self::Starting => {
                (StatusCode::SERVICE_UNAVAILABLE, "not ready: logins can't be checked now\n").into_response()
            }
            Self::NoLogin => {
                let challenge = [(header::WWW_AUTHENTICATE, r#"Basic realm="Loggos", charset="UTF-8""#)];
                let why =
                    "log in with a valid user and password, token or certificate: see loggos user create\n";
                (StatusCode::UNAUTHORIZED, challenge, why).into_response()
            }
        }
    }
}

/// What runs behind the port.
#[derive(Clone, Default)]
enum Backend {
    /// The process is starting or stopping.
    #[default]
    Unavailable,
    WithoutBroker,
    Broker(Broker),
}

#[derive(Clone)]
struct Broker {
    authentication: Arc<Authentication>,
    security: Arc<Security>,
}

/// Who may change something through the HTTP port.
pub struct ChangeRules {
    pub policy: Policy,
    /// Whether the port listens on loopback.
    pub is_on_loopback: bool,
    /// The [`token`] of the data directory, whose readers are exempt from `policy`.
    pub token: Option<Password>,
}

/// Decides who may use the port.
pub struct Guard {
    trust: Trust,
    changes: ChangeRules,
    backend: watch::Sender<Backend>,
}

impl Guard {
    pub fn new(trust: Trust, changes: ChangeRules) -> Self {
        Self { trust, changes, backend: watch::Sender::default() }
    }

    /// From now on the broker's users and ACLs apply.
    pub fn started(&self, broker: Option<&BrokerHandle>) {
        let parts = |broker: &BrokerHandle| Broker {
            authentication: broker.authentication(),
            security: broker.security(),
        };
        self.backend.send_replace(broker.map(parts).map_or(Backend::WithoutBroker, Backend::Broker));
    }

    /// Releases the broker, whose session ends only with its last handle.
    pub fn stopping(&self) {
        self.backend.send_replace(Backend::Unavailable);
    }

    fn backend(&self) -> Backend {
        self.backend.borrow().clone()
    }

    /// Signals when a caller's login ends, or can no longer be checked. A task waits for that, because the
    /// response to a client that doesn't read is not polled, and must not keep a stopping broker alive.
    fn watch_login(&self, caller: &Caller) -> oneshot::Receiver<Rejection> {
        let (mut sender, receiver) = oneshot::channel();
        let mut backends = self.backend.subscribe();
        let Caller { grant, identity, .. } = caller.clone();
        let backend = backends.borrow_and_update().clone();

        let ended = async move {
            match backend {
                Backend::Broker(broker) => {
                    broker.authentication.http().ended(&grant, identity.is_encrypted).await
                }
                Backend::WithoutBroker => std::future::pending().await,
                Backend::Unavailable => return Rejection::Starting,
            }
            Rejection::NoLogin
        };

        tokio::spawn(async move {
            let rejection = tokio::select! {
                rejection = ended => rejection,
                _ = backends.changed() => Rejection::Starting,
                () = sender.closed() => return,
            };
            let _ = sender.send(rejection);
        });
        receiver
    }

    /// Performs the TLS handshake, if the client begins one.
    async fn handshake(&self, tcp: TcpStream, address: SocketAddr) -> Option<(Stream, Peer)> {
        tcp.set_nodelay(true).ok()?;
        if !starts_with_tls(&tcp).await.ok()? {
            return Some((tcp.into(), Peer::plain(address)));
        }

        let peer = Peer { is_encrypted: true, ..Peer::plain(address) };
        if let Backend::Broker(broker) = self.backend() {
            let (stream, grant) = broker.authentication.http().accept_tls(tcp, address).await?;
            return Some((stream, Peer { grant, ..peer }));
        }

        let accepted = Stream::accept(tcp, self.trust.credentials()?.server_config()).await;
        let stream = accepted.inspect_err(|error| log_failed_handshake(address, error)).ok()?;
        let chain = stream.peer_certificates();
        Some((stream, Peer { chain, ..peer }))
    }

    /// Whether all routes but the probes need TLS and a login. With `--secure`, that includes the time in
    /// which a starting server learns its cluster's mode.
    fn is_login_required(&self) -> bool {
        self.trust.mode() == Mode::Required || self.trust.is_open_despite_flag()
    }

    /// Admits a [change](Route::CHANGE) if the policy allows it, or if the caller can read a server's data
    /// directory. Such a caller could stop the server and edit its files, so the exception gives nothing
    /// away.
    async fn admit_change(
        &self,
        peer: &Peer,
        login: Option<&HeaderValue>,
        token: Option<&HeaderValue>,
    ) -> Result<Caller, Rejection> {
        let token = token.and_then(|token| token.to_str().ok()).map(Password::from);
        let has_token = token.is_some() && token == self.changes.token;
        // A cluster on loopback may enforce ACLs, and yet have no secret with which a command could log in.
        if has_token && !self.is_login_required() {
            return Ok(peer.caller_as(Principal::Server, "token"));
        }

        let caller = self.admit(peer, Route::CHANGE, login).await?;
        let principal = &caller.identity.principal;
        let reads_data_dir = has_token || *principal == Principal::Server;
        let is_trusted = self.changes.is_on_loopback || matches!(principal, Principal::User(_));
        if reads_data_dir || self.changes.policy.allows_changes(is_trusted) {
            Ok(caller)
        } else {
            Err(Rejection::ReadOnly)
        }
    }

    async fn admit(
        &self,
        peer: &Peer,
        route: Route,
        login: Option<&HeaderValue>,
    ) -> Result<Caller, Rejection> {
        let is_required = self.is_login_required();
        if is_required && !peer.is_encrypted {
            return Err(Rejection::Plaintext);
        }

        let subject =
            self.trust.credentials().and_then(|credentials| credentials.authority().identify(&peer.chain));
        // `peer.chain` is empty if a broker made the handshake, and `peer.grant` then stands for the
        // certificate. Without a broker there are no ACLs, so in a secured cluster a user's certificate opens
        // only the metrics.
        match (self.backend(), subject) {
            (_, Some(Subject::Server)) => Ok(peer.caller_as(Principal::Server, "certificate")),
            (Backend::Broker(broker), _) => broker.admit(peer, route, login, is_required).await,
            (Backend::Unavailable, _) if is_required || route == Route::AsCaller => Err(Rejection::Starting),
            _ if !is_required => Ok(peer.caller_as(Principal::Guest, "none")),
            (
                _,
                Some(
                    Subject::User { name, .. }
                    | Subject::RegistryUser { name, .. }
                    | Subject::UnmarkedUser { name, .. },
                ),
            ) if route == Route::Metrics => Ok(peer.caller_as(Principal::user(&name), "certificate")),
            _ => Err(Rejection::NoUsers),
        }
    }
}

impl http::Guard for Guard {
    fn open(&self, tcp: TcpStream, address: SocketAddr) -> BoxFuture<'_, Option<(Stream, http::Peer)>> {
        Box::pin(async move {
            let (stream, peer) = self.handshake(tcp, address).await?;
            let mut opened = http::Peer::default();
            opened.0.insert(peer);
            Some((stream, opened))
        })
    }

    fn check(&self, mut peer: http::Peer, request: Request, next: Next) -> BoxFuture<'_, Response> {
        let peer = peer.0.remove().expect("this guard has opened the connection");
        let streams =
            request.uri().path().starts_with("/topics/") && loggos_proxy::wants_events(request.headers());
        let response = check(self, peer, request, next);
        Box::pin(
            response.map(
                move |response| if streams { loggos_proxy::reconnect_later(response) } else { response },
            ),
        )
    }

    fn shows_details(&self, request: &Extensions) -> bool {
        let Some(caller) = request.get::<Caller>() else { return false };
        let principal = &caller.identity().principal;
        let host = caller.address().ip();
        let Backend::Broker(broker) = self.backend() else { return *principal != Principal::Unauthenticated };
        broker.security.allows(principal, host, Operation::Describe, Resource::CLUSTER)
    }
}

impl Broker {
    async fn admit(
        &self,
        peer: &Peer,
        route: Route,
        login: Option<&HeaderValue>,
        is_required: bool,
    ) -> Result<Caller, Rejection> {
        let http = self.authentication.http();
        // The routes that show records or make changes are no more open than Kafka's listeners.
        let is_closed = self.security.is_enforcing() || !self.authentication.admits_anonymous();
        let needs_login = is_required || (matches!(route, Route::AsCaller | Route::CHANGE) && is_closed);

        // On an open port, a plain request's header may be meant for a proxy in front.
        let usable_login = if needs_login || peer.is_encrypted { login } else { None };
        let caller = match (usable_login, &peer.grant) {
            (Some(login), _) => log_in(http, peer, login).await.ok_or(Rejection::NoLogin)?,
            // A connection can outlive its certificate's validity, so each request checks the grant again.
            (None, Some(grant)) if http.withdrawal(grant).is_none() => {
                peer.caller_with(grant.clone(), "certificate")
            }
            _ if needs_login => return Err(Rejection::NoLogin),
            _ => peer.caller_as(Principal::Guest, "none"),
        };

        let operation = match route {
            Route::Probe | Route::Index | Route::AsCaller => return Ok(caller),
            Route::Metrics => Operation::Describe,
            Route::Cluster(operation) => operation,
        };

        // An open cluster authorizes too, to report who would be denied.
        let is_allowed =
            self.security.authorize(&caller.identity, peer.address, operation, Resource::CLUSTER).await;
        if is_allowed || !needs_login {
            Ok(caller)
        } else {
            Err(Rejection::Denied(caller.identity.principal, operation))
        }
    }
}

/// Checks an `Authorization` header.
async fn log_in(http: &Authenticator, peer: &Peer, login: &HeaderValue) -> Option<Caller> {
    let (scheme, value) = login.to_str().ok()?.split_once(' ')?;
    let (mechanism, checked) = match scheme.to_ascii_lowercase().as_str() {
        "bearer" => ("Bearer", http.check_token(value.trim()).await),
        "basic" => {
            // Python's requests, among others, sends Latin-1.
            let bytes = BASE64_STANDARD.decode(value.trim()).ok()?;
            let text = loggos_trust::text::decode_utf8_or_latin1(&bytes).ok()?;
            let (user, password) = text.split_once(':')?;
            ("Basic", http.check_password(user, password.into()).await)
        }
        _ => return None,
    };

    if let Err(failure) = &checked {
        http.reject(peer.address, None, mechanism, failure).await;
    }
    Some(peer.caller_with(checked.ok()?, mechanism))
}

/// The middleware in front of all routes.
async fn check(guard: &Guard, peer: Peer, mut request: Request, next: Next) -> Response {
    let route = Route::of(&request);
    let login = request.headers_mut().remove(header::AUTHORIZATION);
    let token = request.headers_mut().remove(token::HEADER);

    // The policy is the HTTP port's. `--api-listen` has only routes that act as the caller.
    let admitted = if route == Route::CHANGE && request.extensions().get::<OnApiPort>().is_none() {
        guard.admit_change(&peer, login.as_ref(), token.as_ref()).await
    } else {
        guard.admit(&peer, route, login.as_ref()).await
    };
    let caller = match admitted {
        Ok(caller) => caller,
        Err(_) if route == Route::Probe => peer.caller_as(Principal::Unauthenticated, "none"),
        Err(rejection) => return reject(rejection),
    };
    request.extensions_mut().insert(caller.clone());

    // The routes that act as the caller are audited where they make a change: in a broker or the schema
    // store.
    let audited = (route == Route::CHANGE).then(|| request.uri().path().to_owned());

    let response = if route == Route::AsCaller {
        if let Backend::Broker(broker) = guard.backend() {
            let rights: Arc<dyn Rights> = Arc::new(Acls(caller.clone(), Arc::downgrade(&broker.security)));
            request.extensions_mut().insert(rights);
        }
        let mut ended = guard.watch_login(&caller);
        tokio::select! {
            response = next.run(request) => response.map(|body| until(ended, body)),
            rejection = &mut ended => reject(rejection.unwrap_or(Rejection::Starting)),
        }
    } else {
        next.run(request).await
    };

    if let (Some(command), Backend::Broker(broker)) = (audited, guard.backend()) {
        let error = (!response.status().is_success()).then(|| response.status().to_string());
        broker.security.audit.http_command(&caller.identity, peer.address, &command, error);
    }
    response
}

fn reject(rejection: Rejection) -> Response {
    // The next attempt gets a new handshake, whose outcome may differ.
    ([(header::CONNECTION, "close")], rejection).into_response()
}

/// Ends a streamed body with an error when its login ends, so that a partial export can't pass for a whole
/// one.
fn until(mut ended: oneshot::Receiver<Rejection>, body: Body) -> Body {
    if body.size_hint().exact().is_some() {
        return body;
    }

    let mut chunks = body.into_data_stream();
    Body::from_stream(futures::stream::poll_fn(move |context| {
        if ended.is_terminated() || ended.poll_unpin(context).is_ready() {
            return Poll::Ready(Some(Err(axum::Error::new("the login has ended"))));
        }
        chunks.poll_next_unpin(context)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs(method: &str, command: &str, operation: Operation) -> bool {
        let request = axum::http::Request::builder().method(method).uri(format!("/commands/{command}"));
        Route::of(&request.body(Body::empty()).unwrap()) == Route::Cluster(operation)
    }

    #[test]
    fn a_command_that_changes_the_server_needs_alter_by_any_name_and_method() {
        let changes = "stat_reset srst connection_stat_reset crst set_trace_mask stmk?traceMask=1 %73rst";
        for method in ["GET", "HEAD"] {
            for command in changes.split(' ') {
                assert!(needs(method, command, Operation::Alter), "{method} {command}");
            }
            for command in ["status", "stat", "get_trace_mask"] {
                assert!(needs(method, command, Operation::Describe), "{method} {command}");
            }
        }
        assert!(needs("POST", "transfer", Operation::Alter));
    }
}
