//! What a share consumer's handle, records and tasks have in common.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use loggos_protocol::ids::{BrokerId, TopicName, TopicPartition};
use loggos_protocol::kafka::{StrBytes, messages};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::config::ShareConfig;
use super::locks::{Acks, LockId, Locks, PartitionKey};
use crate::cluster::Cluster;
use crate::consumer::error::ConsumerError;
use crate::consumer::received::Received;
use crate::error::ClientError;

#[derive(Debug)]
pub struct Shared {
    pub config: ShareConfig,
    pub cluster: Cluster,
    pub topics: Vec<TopicName>,
    pub group: messages::GroupId,
    pub member: StrBytes,
    pub state: Mutex<ShareState>,
    /// Notifies all that wait for a change of `state`.
    pub changed: Notify,
    /// Notifies the router of a new assignment, or that a leader may have changed.
    pub reroute: Notify,
}

#[derive(Debug, Default)]
pub struct ShareState {
    pub assignment: BTreeSet<PartitionKey>,
    /// The names of the partitions that are or were assigned.
    pub names: BTreeMap<PartitionKey, TopicPartition>,
    pub leaders: BTreeMap<BrokerId, Leader>,
    /// The records that the program has not taken yet.
    pub ready: VecDeque<Ready>,
    /// The calls that wait for a record. Nothing is fetched without one, so a busy member hoards nothing.
    pub receivers: usize,
    pub max_records: u32,
    pub fetches: u64,
    /// The fetches in a row that brought nothing.
    pub empty_fetches: usize,
    /// An error for the next `recv`.
    pub fetch_error: Option<ClientError>,
    /// The first failure of an acknowledgement since the last `flush`.
    pub ack_error: Option<ClientError>,
    /// The error that ended the heartbeats.
    pub failure: Option<ConsumerError>,
    pub is_closing: bool,
}

/// The member's business with one broker.
#[derive(Debug, Default)]
pub struct Leader {
    /// The assigned partitions that the broker leads.
    pub partitions: BTreeSet<PartitionKey>,
    pub locks: Locks,
    pub activity: Activity,
    /// The value of `fetches` at its last fetch.
    pub last_fetch: u64,
    /// The requests with acknowledgements that were begun, and that have ended.
    pub acks_begun: u64,
    pub acks_ended: u64,
}

impl Leader {
    /// Whether acknowledgements wait to be sent, or for their response.
    pub fn has_unconfirmed_acks(&self) -> bool {
        !self.locks.pending.is_empty() || self.acks_ended < self.acks_begun
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    #[default]
    Disconnected,
    Idle,
    Fetching,
    Acknowledging,
}

#[derive(Debug)]
pub struct Ready {
    pub message: Received,
    pub delivery_count: u16,
    pub broker: BrokerId,
    pub lock: LockId,
}

impl ShareState {
    pub fn leader(&mut self, broker: BrokerId) -> &mut Leader {
        self.leaders.entry(broker).or_default()
    }

    /// Tells the program how its acknowledgements have ended.
    pub fn confirm(&mut self, acks: Acks, result: &Result<(), ClientError>) {
        // Renewals, gaps and dropped records have no reply, and their failure is not the program's.
        if !acks.replies.is_empty()
            && let Err(error) = result
        {
            self.ack_error.get_or_insert_with(|| error.clone());
        }
        for reply in acks.replies {
            let _ = reply.send(result.clone().map_err(ConsumerError::from));
        }
    }

    /// Drops the locks that a broker no longer honours.
    pub fn lose(&mut self, broker: BrokerId, lost: impl Fn(PartitionKey) -> bool, error: &ClientError) {
        for acks in self.leader(broker).locks.lose(lost).into_values() {
            self.confirm(acks, &Err(error.clone()));
        }
    }

    pub fn name(&self, partition: PartitionKey) -> String {
        self.names.get(&partition).map_or_else(|| "a partition".to_owned(), ToString::to_string)
    }
}

impl Shared {
    /// Changes the state, and wakes those that wait.
    pub fn update<T>(&self, change: impl FnOnce(&mut ShareState) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    /// Waits until `find` returns something.
    pub async fn wait_for<T>(&self, mut find: impl FnMut(&mut ShareState) -> Option<T>) -> T {
        loop {
            // Created before the check, so that it sees a `notify_waiters` between the check and the wait.
            let changed = self.changed.notified();
            if let Some(found) = find(&mut self.state.lock()) {
                return found;
            }
            changed.await;
        }
    }
}
