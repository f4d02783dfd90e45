//! One session of the ensemble, which is never replaced, and the calls that keep it alive.

use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::SessionId;
use loggos_protocol::zookeeper::broker_session::{TIMEOUT_MIN, declared_path};
use parking_lot::Mutex;

use super::{call, call_raw, error_of, read, zk};
use crate::RegistryError;
use crate::declared_timeout::DeclaredTimeout;
use crate::lease::Moment;

/// Requests per shortest timeout while a probe is slow. The library's own pings must fit in between.
const TOUCHES: u32 = 4;

/// A session. It is closed when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Established {
    pub(super) client: zk::Client,
    /// The timeout that it declared first; `None` if the negotiated one applies.
    declared: Option<Duration>,
    /// Whether it is connected to the server in its own process, with a connection timeout that suits any
    /// distance.
    is_near: bool,
    /// The timeout that the latency calls for.
    needed: Arc<Mutex<Duration>>,
}

impl Established {
    /// A session with the negotiated timeout.
    pub(super) fn fixed(client: zk::Client) -> Self {
        Self { client, declared: None, is_near: false, needed: Arc::default() }
    }

    /// A session that declares its timeout, starting with this one.
    pub(super) async fn declaring(
        client: zk::Client,
        timeout: Duration,
        is_near: bool,
    ) -> Result<Self, RegistryError> {
        let timeout = timeout.min(client.session_timeout());
        let session = Self { declared: Some(timeout), is_near, ..Self::fixed(client) };
        session.declare(timeout).await?;
        Ok(session)
    }

    pub fn id(&self) -> i64 {
        self.client.session_id().0
    }

    pub(super) const fn declares(&self) -> bool {
        self.declared.is_some()
    }

    /// The ensemble waits at least this long for the session's next request.
    pub fn shortest_timeout(&self) -> Duration {
        self.declared.unwrap_or_else(|| self.client.session_timeout())
    }

    /// The first state of its timeout, if it declares one.
    pub fn declared_timeout(&self, now: Moment) -> Option<DeclaredTimeout> {
        self.declared.map(|shortest| DeclaredTimeout::new(shortest, self.client.session_timeout(), now))
    }

    /// The timeout that a successor needs, if the latency has outgrown this session's connection timeout.
    /// That is fixed at two fifths of the first declared timeout.
    pub(super) fn outgrown_by(&self) -> Option<Duration> {
        let needed = *self.needed.lock();
        if !self.is_near && needed > self.shortest_timeout() * 2 { Some(needed) } else { None }
    }

    pub fn set_needed_timeout(&self, timeout: Duration) {
        *self.needed.lock() = timeout;
    }

    /// Writes the timeout after which the ensemble may expire this session.
    pub async fn declare(&self, timeout: Duration) -> Result<(), RegistryError> {
        let client = unrooted(&self.client)?;
        let path = declared_path(SessionId::new(self.id()));
        let text = timeout.as_millis().to_string();

        if self.touching(call(|| client.check_stat(&path))).await?.is_some() {
            return self.touching(call(|| client.set_data(&path, text.as_bytes(), None))).await.map(drop);
        }

        let ephemeral = zk::CreateMode::Ephemeral.with_acls(zk::Acls::anyone_all());
        call(|| client.create(&path, text.as_bytes(), &ephemeral)).await.map(drop)
    }

    /// Waits for a response of the ensemble's leader.
    #[boxed]
    pub async fn sync(&self) -> Result<(), RegistryError> {
        // A response that comes later than this renews nothing.
        let response = tokio::time::timeout(self.client.session_timeout(), self.client.sync("/"));
        self.touching(response).await.map_err(|_| RegistryError::Timeout)?.map_err(|error| error_of(&error))
    }

    /// See [`super::Session::prove`].
    pub async fn prove(&self) -> Result<(), RegistryError> {
        // A write is ordered with the session's expiry, and deleting an absent node changes nothing.
        match self.touching(call_raw(|| self.client.delete("/no-such-node", None))).await? {
            // The session is checked first, so any error about the node proves that the session exists.
            Ok(()) | Err(zk::Error::NoNode | zk::Error::NoAuth) => Ok(()),
            Err(error) => Err(error_of(&error)),
        }
    }

    /// Keeps sending requests during a slow call: the library times its pings by the negotiated timeout.
    async fn touching<T>(&self, call: impl Future<Output = T>) -> T {
        let Some(shortest) = self.declared else { return call.await };
        let mut call = std::pin::pin!(call);
        loop {
            if let Ok(response) = tokio::time::timeout(shortest / TOUCHES, &mut call).await {
                return response;
            }
            if self.client.state() == zk::SessionState::SyncConnected {
                // The library sends a request when it is made, not when it is awaited.
                drop(self.client.check_stat("/"));
            }
        }
    }
}

/// The shortest timeout that a session may declare; `None` if the server knows no declared timeouts.
pub(super) async fn declarable_min(client: &zk::Client) -> Result<Option<Duration>, RegistryError> {
    let node = read(&unrooted(client)?, TIMEOUT_MIN).await?;
    Ok(node.and_then(|node| str::from_utf8(&node.data).ok()?.parse().ok()).map(Duration::from_millis))
}

fn unrooted(client: &zk::Client) -> Result<zk::Client, RegistryError> {
    client.clone().chroot("/").map_err(|_| RegistryError::Absent)
}
