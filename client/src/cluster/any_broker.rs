//! Reaches whichever broker responds first, so that a stalled one delays no request that any can serve.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use loggos_boxed::boxed;
use loggos_protocol::kafka::KafkaRequest;
use tokio::time::{Instant, sleep};

use super::{Cluster, Lane};
use crate::connection::Connection;
use crate::deadline::deadline_after;
use crate::error::{ClientError, ConnectionError};
use crate::metadata::Node;

/// How long to wait for a broker before the request also goes to another. It doubles with each broker.
const HEDGE_DELAY: Duration = Duration::from_millis(250);
/// How long to wait for a connection before another broker is tried in parallel.
const CONNECT_HEDGE_DELAY: Duration = Duration::from_millis(250);

impl Cluster {
    /// Sends a request that any broker can serve at once, in `version` or the highest. While no response
    /// comes, it also goes to other brokers, and the first response wins. No attempt is cancelled, as its
    /// broker may only be distant.
    pub(crate) async fn call_any<T: KafkaRequest>(
        &self,
        request: &T,
        version: Option<i16>,
    ) -> Result<T::Response, ClientError> {
        let deadline = deadline_after(self.inner.config.request_timeout);
        let first = self.any().await?.address().to_owned();
        let others: Vec<String> = self.addresses().into_iter().filter(|address| *address != first).collect();
        let mut others = others.iter();

        let mut delay = HEDGE_DELAY;
        let mut responses = FuturesUnordered::new();
        responses.push(self.call_at_address(&first, request, version, deadline));
        loop {
            tokio::select! {
                biased;
                Some((address, response)) = responses.next() => match response {
                    Ok(response) => {
                        *self.inner.pool.last_responder.lock() = Some(address.to_owned());
                        return Ok(response);
                    }
                    Err(error) if error.retriable() => match others.next() {
                        Some(address) => responses.push(self.call_at_address(address, request, version, deadline)),
                        None if responses.is_empty() => return Err(error),
                        None => {}
                    },
                    Err(error) => return Err(error),
                },
                () = sleep(delay), if !others.as_slice().is_empty() => {
                    delay = delay.saturating_mul(2);
                    if let Some(address) = others.next() {
                        responses.push(self.call_at_address(address, request, version, deadline));
                    }
                }
            }
        }
    }

    pub(super) async fn call_at_address<'a, T: KafkaRequest>(
        &self,
        address: &'a str,
        request: &T,
        version: Option<i16>,
        deadline: Instant,
    ) -> (&'a str, Result<T::Response, ClientError>) {
        let response = async {
            let connection = self.connect(address, Lane::Control).await?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            match version {
                Some(version) => connection.call_at(request, version, remaining).await,
                None => connection.call(request, remaining).await,
            }
        };
        (address, response.await)
    }

    /// The known addresses, starting with the broker that responded last.
    pub(super) fn addresses(&self) -> Vec<String> {
        let mut addresses: Vec<String> = self.known().brokers.values().map(Node::address).collect();
        for address in &self.inner.config.bootstrap {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }

        let last_responder = self.inner.pool.last_responder.lock().clone();
        if let Some(last_responder) = last_responder
            && let Some(at) = addresses.iter().position(|address| *address == last_responder)
        {
            addresses[..=at].rotate_right(1);
        }
        addresses
    }

    /// A connection to any broker: an open one, or else the first that succeeds.
    ///
    /// # Errors
    /// `Unreachable` with the last failure; `Refused` if the first login fails.
    #[boxed]
    pub async fn any(&self) -> Result<Arc<Connection>, ClientError> {
        let addresses = self.addresses();
        if let Some(open) = addresses.iter().find_map(|address| self.open_connection(address, Lane::Control))
        {
            return Ok(open);
        }

        let mut last = ClientError::Unreachable { last: ConnectionError::NoAddress };
        let mut attempts = FuturesUnordered::new();
        let mut next = addresses.iter();
        loop {
            let has_more = match next.next() {
                Some(address) => {
                    attempts.push(self.connect(address, Lane::Control));
                    true
                }
                None => false,
            };

            tokio::select! {
                biased;
                Some(outcome) = attempts.next() => match outcome {
                    Ok(connection) => return Ok(connection),
                    // A rejected login says more than a broker that is down, so it stays the error.
                    Err(_) if last.is_login_failure() => {}
                    Err(error) if error.is_login_failure() => last = error,
                    Err(error) => last = ClientError::Unreachable { last: error.into() },
                },
                // The broker may be stalled, so the next one is tried in parallel.
                () = sleep(CONNECT_HEDGE_DELAY), if has_more => {}
                else => return Err(last),
            }
        }
    }
}
