//! Detects that a silent broker has been replaced, by asking the other brokers. Every wait for a specific broker goes
//! through here.

use std::pin::pin;
use std::time::Duration;

use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::KafkaRequest;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::connection::{Connection, Pending};
use crate::error::ClientError;
use crate::metadata::Metadata;

/// A broker that answers nothing for so long may not be the right one any more: the others are asked, and again after the
/// same time.
pub const FAILOVER_CHECK: Duration = Duration::from_millis(200);

impl Cluster {
    /// Waits for `work`, which normally takes `usual`. Returns `None` once fresh metadata fails `is_current`. `topics`
    /// are asked about, once there is a doubt.
    pub(crate) async fn unless_replaced<F: Future>(
        &self,
        work: F,
        usual: Duration,
        topics: impl Fn() -> Vec<TopicName>,
        is_current: impl Fn(&Metadata) -> bool,
    ) -> Option<F::Output> {
        let mut work = pin!(work);
        let mut patience = usual + FAILOVER_CHECK;
        loop {
            let recheck = async {
                sleep(patience).await;
                self.refresh(&topics()).await
            };
            tokio::select! {
                output = &mut work => return Some(output),
                metadata = recheck => if metadata.is_ok_and(|metadata| !is_current(&metadata)) {
                    return None;
                },
            }
            patience = FAILOVER_CHECK;
        }
    }

    /// Waits for an answer like that. If another broker is to be asked, the connection is given up: this one may never
    /// answer.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub(crate) async fn answer_unless_replaced<T: KafkaRequest>(
        &self,
        (connection, pending): (&Connection, Pending<T>),
        usual: Duration,
        topics: impl Fn() -> Vec<TopicName>,
        is_current: impl Fn(&Metadata) -> bool,
    ) -> Result<T::Response, ClientError> {
        let answer = self.unless_replaced(pending.answer(), usual, topics, is_current).await;
        answer.unwrap_or_else(|| Err(connection.hang_up("another broker has taken its place")))
    }
}
