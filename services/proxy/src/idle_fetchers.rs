//! Keeps the waiting fetchers of long polls that have ended, so that a worker's next poll needs neither a
//! connection nor a fetch session. Nothing depends on finding one.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use loggos_client::{PartitionId, TopicId};
use loggos_runtime::http::User;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::cursor::Cursor;
use crate::waiting_fetcher::WaitingFetcher;

/// How long a fetcher is kept for the next poll.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// What a fetcher is good for. Its fetches in flight name this user and address, and wait for these
/// partitions. So they neither act for another caller, nor delay the records of other partitions.
#[derive(PartialEq, Eq)]
pub struct FetcherKey {
    user: User,
    topic: TopicId,
    partitions: Vec<PartitionId>,
}

impl FetcherKey {
    pub fn new(user: &User, cursor: &Cursor) -> Self {
        Self { user: user.clone(), topic: cursor.id, partitions: cursor.offsets.keys().copied().collect() }
    }
}

pub struct IdleFetchers {
    queue: Arc<Mutex<IdleQueue>>,
    limit: usize,
}

#[derive(Default)]
struct IdleQueue {
    /// The oldest is first.
    entries: VecDeque<IdleEntry>,
    has_expiry_task: bool,
}

struct IdleEntry {
    key: FetcherKey,
    fetcher: WaitingFetcher,
    expires_at: Instant,
}

impl IdleFetchers {
    pub fn new(limit: usize) -> Self {
        Self { queue: Arc::default(), limit }
    }

    /// The newest fetcher for `key`, so that those which no worker needs expire.
    pub fn take(&self, key: &FetcherKey) -> Option<WaitingFetcher> {
        let entries = &mut self.queue.lock().entries;
        let index = entries.iter().rposition(|entry| entry.key == *key)?;
        entries.remove(index).map(|entry| entry.fetcher)
    }

    pub fn put(&self, key: FetcherKey, fetcher: WaitingFetcher) {
        let mut queue = self.queue.lock();
        queue.entries.push_back(IdleEntry { key, fetcher, expires_at: Instant::now() + IDLE_MAX });
        if queue.entries.len() > self.limit {
            queue.entries.pop_front();
        }

        if !queue.has_expiry_task {
            queue.has_expiry_task = true;
            tokio::spawn(expire(Arc::downgrade(&self.queue)));
        }
    }
}

/// Drops each fetcher at its time, which closes its connections. Ends when none is left.
async fn expire(queue: Weak<Mutex<IdleQueue>>) {
    while let Some(next) = queue.upgrade().and_then(|queue| queue.lock().drop_expired()) {
        sleep_until(next).await;
    }
}

impl IdleQueue {
    /// Returns when the next entry expires.
    fn drop_expired(&mut self) -> Option<Instant> {
        let now = Instant::now();
        self.entries.retain(|entry| entry.expires_at > now);

        self.has_expiry_task = !self.entries.is_empty();
        self.entries.front().map(|entry| entry.expires_at)
    }
}
