//! Calls to other brokers. Each call has a connection to itself: responses come in order, and a request that
//! waits for a marker must not delay that marker.

use std::collections::HashMap;
use std::time::Duration;

use loggos_client::ClientError;
use loggos_client::connection::Connection;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::{KafkaRequest, StrBytes, messages};
use loggos_protocol::registry::transaction::Participant;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::dialer::Dialer;
use crate::metadata::{Metadata, View};

/// How long a call may take, connecting included.
const CALL_DEADLINE: Duration = Duration::from_secs(3);

/// A pool of connections. There are at most three per broker, one for each kind of request.
pub struct Peers {
    dialer: Dialer,
    metadata: Metadata,
    idle: Mutex<HashMap<BrokerId, Vec<Connection>>>,
}

impl Peers {
    pub fn new(dialer: Dialer, metadata: Metadata) -> Self {
        Self { dialer, metadata, idle: Mutex::default() }
    }

    /// Sends a request; `None` if that fails. Gives up as soon as the broker loses its registration.
    pub async fn call<T: KafkaRequest>(
        &self,
        broker: BrokerId,
        request: &T,
        version: i16,
    ) -> Option<T::Response> {
        let epoch_in = |view: &View| view.brokers.get(&broker).map(|known| known.epoch);
        let epoch = epoch_in(&self.metadata.view())?;
        let call = async {
            let connection = self.connection(broker).await?;
            let response = connection.call_at(request, version, CALL_DEADLINE).await?;
            self.idle.lock().entry(broker).or_default().push(connection);
            Ok::<_, ClientError>(response)
        };
        tokio::select! {
            result = call => match result {
                Ok(response) => return Some(response),
                Err(error) => tracing::debug!(%broker, %error, "a request to another broker failed"),
            },
            _ = self.metadata.wait_for(CALL_DEADLINE, |view| epoch_in(view) != Some(epoch)) => {}
        }
        self.idle.lock().remove(&broker);
        None
    }

    async fn connection(&self, broker: BrokerId) -> Result<Connection, ClientError> {
        let idle = self.idle.lock().get_mut(&broker).and_then(Vec::pop);
        if let Some(connection) = idle.filter(|connection| !connection.is_broken()) {
            return Ok(connection);
        }
        self.dialer.connect(broker, Instant::now() + CALL_DEADLINE).await
    }
}

/// Participants as the topics and partitions of a request, in the same order.
pub(super) fn wire_topics<'a>(
    participants: impl Iterator<Item = &'a Participant>,
) -> Vec<(messages::TopicName, Vec<i32>)> {
    let mut topics: Vec<(messages::TopicName, Vec<i32>)> = Vec::new();
    for (topic, partition) in participants.map(Participant::to_wire) {
        match topics.last_mut() {
            Some((name, partitions)) if name.as_str() == topic => partitions.push(partition),
            _ => topics.push((messages::TopicName(StrBytes::from_string(topic)), vec![partition])),
        }
    }
    topics
}
