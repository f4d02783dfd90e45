//! Requests to the coordinator of a group or of a transactional id, retried while it moves.

use loggos_protocol::ids::{BrokerId, GroupId, TransactionalId};
use loggos_protocol::kafka::messages::FindCoordinatorRequest;
use loggos_protocol::kafka::{ApiKey, ErrorCode, KafkaRequest};
use tokio::time::{Instant, sleep};

use super::Admin;
use crate::cluster::{Lane, wire_text};
use crate::error::ClientError;

/// The first version of FindCoordinator that asks for many keys at once.
const MANY: i16 = 4;

/// Something that has a coordinator.
#[derive(Clone, Copy)]
pub(crate) enum CoordinatorKey<'a> {
    Group(&'a GroupId),
    Transaction(&'a TransactionalId),
}

impl Admin {
    pub(crate) async fn find_coordinator(&self, key: CoordinatorKey<'_>) -> Result<BrokerId, ClientError> {
        let (key_type, kind, name) = match key {
            CoordinatorKey::Group(group) => (0, "group", group.as_str()),
            CoordinatorKey::Transaction(id) => (1, "transactional id", id.as_str()),
        };
        let connection = self.cluster.any().await?;
        let many = connection.version_of(ApiKey::FindCoordinator).is_some_and(|version| version >= MANY);
        let request = FindCoordinatorRequest::default().with_key_type(key_type);
        let request = if many {
            request.with_coordinator_keys(vec![wire_text(name)])
        } else {
            request.with_key(wire_text(name))
        };
        let response = connection.call(&request, self.cluster.config().request_timeout).await?;
        let (code, id) = match response.coordinators.first() {
            Some(found) => (found.error_code, found.node_id),
            None => (response.error_code, response.node_id),
        };
        let refused = |code| ClientError::refused(format!("looking for the broker of {kind} '{name}'"), code);
        ErrorCode::new(code).ok().map_err(refused)?;
        Ok(BrokerId::new(id.0))
    }

    /// Asks the coordinator, and the next one while it moves. `code` finds the answer's error.
    pub(crate) async fn ask_coordinator<T: KafkaRequest>(
        &self,
        key: CoordinatorKey<'_>,
        what: &str,
        request: &T,
        code: impl Fn(&T::Response) -> i16,
    ) -> Result<(BrokerId, T::Response), ClientError> {
        let timeout = self.cluster().config().request_timeout;
        let deadline = Instant::now() + timeout;
        let mut failures = 0;
        loop {
            let outcome = async {
                let broker = self.find_coordinator(key).await?;
                let connection = self.cluster().connection(broker, Lane::Control).await?;
                let response = connection.call(request, timeout).await?;
                ErrorCode::new(code(&response)).ok().map_err(|code| ClientError::refused(what, code))?;
                Ok::<_, ClientError>((broker, response))
            };
            let error = match outcome.await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let moves = error.code().is_none_or(|code| {
                [
                    ErrorCode::NOT_COORDINATOR,
                    ErrorCode::COORDINATOR_NOT_AVAILABLE,
                    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
                    ErrorCode::CONCURRENT_TRANSACTIONS,
                ]
                .contains(&code)
            });
            failures += 1;
            let pause = self.cluster().backoff(failures);
            if !moves || Instant::now() + pause >= deadline {
                return Err(error);
            }
            sleep(pause).await;
            self.cluster().refresh_all().await?;
        }
    }
}
