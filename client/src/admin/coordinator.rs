//! Requests to the coordinator of a group or of a transactional id, retried while it moves.

use loggos_boxed::boxed;
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::{BrokerId, GroupId};
use loggos_protocol::kafka::{ApiKey, ErrorCode};

use super::{Admin, BrokerAdmin};
use crate::coordinator_link::{BATCHED_VERSION, Key};
use crate::error::ClientError;

/// The errors of a coordinator that is moving, loading or still ending a transaction.
const TRANSIENT: [ErrorCode; 4] = [
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::CONCURRENT_TRANSACTIONS,
];

impl BrokerAdmin<'_> {
    /// The broker that coordinates a group.
    #[boxed]
    pub async fn find_group_coordinator(self, group: &GroupId) -> Result<BrokerId, ClientError> {
        self.find_coordinator(&Key::Group(group.clone())).await
    }

    async fn find_coordinator(self, key: &Key) -> Result<BrokerId, ClientError> {
        let connection = self.connection().await?;
        let is_batched = connection.version_of(ApiKey::FindCoordinator) >= Some(BATCHED_VERSION);
        let response = connection.call(&key.request(is_batched), self.timeout).await?;
        key.coordinator(&response, is_batched)
            .map_err(|error| error.needing(Operation::Describe, key.resource()))
    }
}

impl Admin {
    /// Batched calls to a group's current coordinator. The lookup is not retried.
    #[boxed]
    pub async fn group_coordinator(&self, group: &GroupId) -> Result<BrokerAdmin<'_>, ClientError> {
        let id = BrokerAdmin::new(&self.cluster, None).find_group_coordinator(group).await?;
        if !self.cluster.known().brokers.contains_key(&id) {
            self.cluster.refresh_all().await?;
        }
        Ok(self.broker(id))
    }

    /// Runs `call` on the coordinator, and retries transient errors until the request timeout.
    pub(crate) async fn on_coordinator<'a, T, F: Future<Output = Result<T, ClientError>>>(
        &'a self,
        key: Key,
        call: impl Fn(BrokerAdmin<'a>) -> F,
    ) -> Result<T, ClientError> {
        let any = BrokerAdmin::new(&self.cluster, None);
        let is_transient =
            |error: &ClientError| error.code().map_or(error.retriable(), |code| TRANSIENT.contains(&code));
        let mut retry = self.cluster.retry("a request to a coordinator").when(is_transient);
        let mut unknown: Option<ClientError> = None;

        loop {
            let attempt = async {
                let id = any.find_coordinator(&key).await?;
                if !self.cluster.known().brokers.contains_key(&id) {
                    self.cluster.refresh(&[]).await?;
                }
                call(self.broker(id)).await
            };
            let error = match retry.attempt(attempt).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            // This attempt may have taken effect, which a failed refresh below must not hide.
            if unknown.is_none() && error.outcome_unknown() {
                unknown = Some(error.clone());
            }
            retry.failed(error).await?;

            // As in the other admin calls, a cluster that is down ends the call at once.
            if let Err(error) = retry.attempt(self.cluster.refresh(&[])).await {
                return Err(unknown.unwrap_or(error));
            }
        }
    }
}
