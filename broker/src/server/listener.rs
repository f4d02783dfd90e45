//! Accepts connections until the broker stops, and then waits for the open ones to end.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use loggos_trust::Mode;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::connection::ListenerContext;
use super::descriptors::DescriptorBudget;
use super::limits::{ConnectionAllowance, ConnectionQuotas, ConnectionRate, resolve_overrides};
use super::open_connections::OpenConnections;
use super::sockets::{AcceptedConnection, BoundSockets, ListeningSockets};
use crate::api::BrokerContext;
use crate::authentication::Authentication;
use crate::config::BrokerConfig;
use crate::error::BrokerError;
use crate::listeners::ListenerSpec;
use crate::rejection_log;

loggos_metrics::declare! {
    CONNECTIONS: Gauge(Count) = "loggos_connections", "Connected Kafka clients";
}

/// The pause after a failed accept, for example when no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long open connections may take to send their last responses.
const CLOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Sockets that are bound but not listening yet. Listening starts late because a client that connects before
/// the broker is ready would hang, while a refused client tries another broker or retries.
pub(crate) struct BoundListeners(Vec<BoundSockets>);

impl BoundListeners {
    /// Binds the listeners' addresses, and replaces each port 0 in `specs` by the port that the kernel chose.
    pub fn bind(specs: &mut [ListenerSpec]) -> Result<Self, BrokerError> {
        let mut listeners = Vec::new();
        for spec in specs {
            let bound = BoundSockets::new(spec.listen).map_err(|source| failed(spec, source))?;
            spec.listen = bound.address();
            listeners.push(bound);
        }

        let addresses = Vec::from_iter(listeners.iter().map(BoundSockets::address));
        for listener in &mut listeners {
            listener.complete_localhost(&addresses);
        }
        Ok(Self(listeners))
    }

    /// Starts listening. The future serves clients until `stop` is set.
    pub fn serve(
        self,
        context: Arc<BrokerContext>,
        authentication: &Authentication,
        descriptors: DescriptorBudget,
        open: &Arc<OpenConnections>,
        stop: &watch::Receiver<bool>,
    ) -> Result<BoxFuture<'static, ()>, BrokerError> {
        warn_of_gaps(&context, authentication);

        let limits = ConnectionQuotas::new();
        let broker_rate = Arc::default();
        let mut accepting = Vec::new();
        for (index, bound) in self.0.into_iter().enumerate() {
            let spec = &context.listeners[index];

            let sockets = bound.listen().map_err(|source| failed(spec, source))?;
            let authenticator = Arc::clone(&authentication.listeners()[index]);
            let acceptor = ConnectionAcceptor {
                port: Arc::new(ListenerContext {
                    index,
                    authenticator,
                    context: Arc::clone(&context),
                    open: Arc::clone(open),
                    stop: stop.clone(),
                }),
                limits: Arc::clone(&limits),
                descriptors,
                // A dedicated inter-broker listener is exempt from the broker-wide rate.
                broker_rate: (!spec.is_inter_broker || context.listeners.len() == 1)
                    .then(|| Arc::clone(&broker_rate)),
                own_rate: ConnectionRate::default(),
                overrides: Default::default(),
                connections: JoinSet::new(),
            };
            accepting.push(acceptor.run(sockets));
        }

        Ok(Box::pin(async {
            tokio::select! {
                _ = join_all(accepting) => {}
                () = rejection_log::report_suppressed() => {}
            }
        }))
    }
}

fn failed(spec: &ListenerSpec, source: std::io::Error) -> BrokerError {
    match spec.protocol {
        None => BrokerError::Listen { address: spec.listen, source },
        Some(_) => BrokerError::NamedListen { name: spec.name.clone(), address: spec.listen, source },
    }
}

/// Warns if the listener configs and the cluster's security mode together leave a port unprotected.
fn warn_of_gaps(context: &BrokerContext, authentication: &Authentication) {
    if context.trust.mode() == Mode::Required {
        for spec in context.listeners.iter().filter(|spec| spec.protocol.is_some_and(|one| !one.has_tls())) {
            tracing::warn!(listener = spec.name, "this listener has no TLS, as configured; ACLs still apply");
        }
    } else if context.security.is_enforcing() || !authentication.admits_anonymous() {
        tracing::warn!(
            "logins and ACLs don't protect the coordinator's port here, which takes anybody; keep it private, \
             or run `loggos security required`"
        );
    }
}

/// Accepts one listener's connections, within the limits on their number and rate.
struct ConnectionAcceptor {
    port: Arc<ListenerContext>,
    limits: Arc<ConnectionQuotas>,
    descriptors: DescriptorBudget,
    broker_rate: Option<Arc<Mutex<ConnectionRate>>>,
    own_rate: ConnectionRate,
    /// The value of `max.connections.per.ip.overrides`, and what it resolved to.
    overrides: (Vec<(String, usize)>, BTreeMap<IpAddr, usize>),
    connections: JoinSet<()>,
}

impl ConnectionAcceptor {
    async fn run(mut self, sockets: ListeningSockets) {
        let port = Arc::clone(&self.port);
        let open = CONNECTIONS.handle();
        let mut last_logged: Option<Instant> = None;
        loop {
            tokio::select! {
                accepted = sockets.accept() => match accepted {
                    Ok(accepted) => {
                        let is_admitted = self.admit(accepted).await;
                        open.increment(u8::from(is_admitted));
                    }
                    Err(error) => {
                        if last_logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                            last_logged = Some(Instant::now());
                            let open = self.connections.len();
                            tracing::warn!(%error, open, "connections can't be accepted; is `ulimit -n` too low?");
                        }
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
                // A panic in a connection's task is not propagated, so that no client can bring the server
                // down.
                Some(_) = self.connections.join_next() => open.decrement(1),
                () = port.stopped() => break,
            }
            self.port.context.table.dirs().limit_open_files(self.descriptors.segments(self.limits.open()));
        }

        drop(sockets);
        open.decrement(self.connections.len() as f64);
        // Wait for the open connections to end. Those still open after the deadline are aborted when
        // `self.connections` is dropped.
        let _ = tokio::time::timeout(CLOSE_DEADLINE, async {
            while self.connections.join_next().await.is_some() {}
        })
        .await;
    }

    /// Starts to serve a connection, unless a connection limit rejects it. Returns whether it is served.
    async fn admit(&mut self, accepted: AcceptedConnection) -> bool {
        let peer = accepted.peer;
        let configs = self.port.context.table.configs();
        let host = peer.ip().to_canonical();
        self.wait_for_rate(&configs).await;

        let allowed = ConnectionAllowance {
            of_address: self.override_for(host, &configs).await.unwrap_or(configs.max_connections_per_ip),
            total: configs.max_connections,
            descriptors: self.descriptors.connections(),
            of_listener: self.port.authenticator.settings.max_connections.unwrap_or(usize::MAX),
            address_rate: self.port.context.security.store.connection_creation_rate(host),
        };

        match self.limits.admit(self.port.index, host, &allowed, Instant::now()) {
            Ok(slot) => {
                self.connections.spawn(Arc::clone(&self.port).serve(accepted, slot));
                true
            }
            Err(reason) => {
                rejection_log::report(peer, None, &reason);
                false
            }
        }
    }

    /// Waits as long as the broker's and the listener's connection rate limits require. Meanwhile, later
    /// clients wait in the accept backlog.
    async fn wait_for_rate(&mut self, configs: &BrokerConfig) {
        let now = Instant::now();
        let shared = self
            .broker_rate
            .as_ref()
            .map(|rate| rate.lock().take(1.0, configs.max_connection_creation_rate.into(), now));
        let own = self
            .port
            .authenticator
            .settings
            .max_connection_creation_rate
            .map(|limit| self.own_rate.take(1.0, limit.into(), now));

        if let Some(delay) = shared.max(own).filter(|delay| !delay.is_zero()) {
            tokio::time::sleep(delay).await;
        }
    }

    async fn override_for(&mut self, host: IpAddr, configs: &BrokerConfig) -> Option<usize> {
        let configured = &configs.max_connections_per_ip_overrides;
        if *configured != self.overrides.0 {
            let hosts = configured.clone();
            let resolved = tokio::task::spawn_blocking(move || resolve_overrides(hosts)).await.ok()?;
            self.overrides = (configured.clone(), resolved);
        }

        self.overrides.1.get(&host).copied()
    }
}
