//! Reads committed records from a cursor on.
//!
//! A reader that is behind fills each page from all leaders at once, over the user's shared connections and
//! without waiting, so that no partition starves. A reader that has caught up fills its pages from the
//! responses of a [`WaitingFetcher`]. Batches are decompressed one at a time, as far as the page takes them.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use loggos_client::metadata::Metadata;
use loggos_client::simple::{FetchFrom, FetchedRaw};
use loggos_client::{ClientError, FetchedPartition, Offset, TopicPartition};
use loggos_protocol::batch::records;
use loggos_runtime::http::Slot;
use loggos_runtime::options::now;
use tokio::time::{Instant, sleep, timeout_at};

use crate::call::Call;
use crate::cursor::Cursor;
use crate::error::{Error, Result};
use crate::idle_fetchers::FetcherKey;
use crate::page::{Page, Style};
use crate::topics;
use crate::waiting_fetcher::{ByLeader, MAX_WAIT, RETRY_PAUSE, WaitingFetcher, consumer};

loggos_metrics::declare! {
    CONSUMED_TOTAL: Counter(Count) = "loggos_http_consumed_records_total", "Records that were read over HTTP";
}

/// How long even a short poll waits for a leader, or for records that are known to exist.
const GRACE: Duration = Duration::from_secs(10);

pub struct Reader {
    pub call: Call,
    pub cursor: Cursor,
    style: Style,
    max_bytes: usize,
    /// When the metadata is refreshed next.
    refresh_at: Instant,
    /// Whether all partitions were at their ends, as far as the leaders have said.
    is_at_end: bool,
    /// Present from the first wait on.
    fetcher: Option<WaitingFetcher>,
    /// The metadata by which `fetcher` got its partitions; `None` if it may lack the cursor's offsets.
    assigned_by: Option<Arc<Metadata>>,
    _slot: Slot,
}

impl Reader {
    /// The call's metadata of the topic must be fresh.
    pub fn new(call: Call, cursor: Cursor, style: Style, max_bytes: usize) -> Result<Self> {
        let _slot = call.proxy.readers.take(call.user.name()).ok_or(Error::Busy("polls and streams"))?;
        Ok(Self {
            call,
            cursor,
            style,
            max_bytes,
            refresh_at: Instant::now() + MAX_WAIT,
            is_at_end: false,
            fetcher: None,
            assigned_by: None,
            _slot,
        })
    }

    /// Leaves the fetcher to the caller's next poll. A fetcher that has failed may have outdated credentials.
    pub fn end_poll(self) {
        if let Some(fetcher) = self.fetcher.filter(|fetcher| !fetcher.has_failed()) {
            self.call.proxy.idle_fetchers.put(FetcherKey::new(&self.call.user, &self.cursor), fetcher);
        }
    }

    /// The next records, or none after `timeout`. After an error the cursor must not be used.
    pub async fn next(&mut self, timeout: Duration) -> Result<Page> {
        let began = Instant::now();
        // An empty page tells the client that it has caught up. So `timeout` alone applies only if all
        // partitions are at their ends.
        let deadline = |is_at_end| began + if is_at_end { timeout } else { timeout.max(GRACE) };

        let mut should_wait = self.is_at_end;
        loop {
            let mut arrived = None;
            if should_wait {
                arrived = self.wait(deadline(self.is_at_end)).await?;
            }

            let offsets_before = self.cursor.offsets.clone();
            let mut page = Page::new(&self.call.proxy.responses, self.max_bytes);
            let outcome = self.fill(&mut page, arrived).await;
            self.is_at_end = matches!(outcome, Ok(true));
            if !self.is_at_end {
                self.assigned_by = None;
            }
            if outcome.is_err() {
                // A leader may have moved. This time is past, so the next fill refreshes the metadata.
                self.refresh_at = began;
            }

            let is_late = Instant::now() >= deadline(self.is_at_end);
            match outcome {
                // Records before a corrupt batch are delivered; other permanent errors must not hide.
                Err(Error::Client(ClientError::Batch(_))) if page.records > 0 => {}
                Err(error) if !error.is_transient() || (is_late && page.records == 0) => return Err(error),
                // The cursor has passed these records, so a transient error must not discard them. A
                // partition that failed keeps its position for the next page.
                _ if page.records > 0 || is_late => {}
                outcome => {
                    drop(page);

                    // A reader that is passing aborted records must not wait, because a fetch in flight may
                    // be waiting at the log's end.
                    let is_catching_up = !self.is_at_end && self.cursor.offsets != offsets_before;
                    should_wait = outcome.is_ok() && !is_catching_up;
                    if outcome.is_err() {
                        sleep(RETRY_PAUSE).await;
                    }
                    continue;
                }
            }

            CONSUMED_TOTAL.increment(page.records);
            return Ok(page);
        }
    }

    /// Waits for a leader's response, until `deadline` or the next refresh at the latest. `None` means that
    /// the wait has failed or its response was discarded; a fetch from all leaders finds the records, or
    /// meets the error again if it lasts.
    async fn wait(&mut self, deadline: Instant) -> Result<Option<Vec<FetchedPartition>>> {
        let mut assignment = None;
        if self.assigned_by.is_none() {
            let metadata = self.call.cluster.known();
            let Ok((by_leader, None)) = self.requests(&metadata, self.max_bytes) else { return Ok(None) };
            assignment = Some((metadata, by_leader));
        }

        let fetcher = match self.fetcher.take() {
            Some(fetcher) => fetcher,
            None => self.idle_or_new_fetcher()?,
        };
        let fetcher = self.fetcher.insert(fetcher);
        if let Some((metadata, by_leader)) = assignment {
            fetcher.assign(&metadata, by_leader);
            self.assigned_by = Some(metadata);
        }

        match timeout_at(deadline.min(self.refresh_at), fetcher.next()).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => {
                // The next fetch names the topic, so only fresh metadata shows that it was created again.
                self.refresh_at = Instant::now();
                Ok(None)
            }
            Err(_) => Ok(Some(Vec::new())),
        }
    }

    fn idle_or_new_fetcher(&self) -> Result<WaitingFetcher> {
        let Call { proxy, user, .. } = &self.call;
        match proxy.idle_fetchers.take(&FetcherKey::new(user, &self.cursor)) {
            Some(fetcher) => Ok(fetcher),
            None => {
                let cluster = proxy.server.backend().connect(user)?;
                Ok(WaitingFetcher::new(cluster, self.cursor.topic.clone(), proxy.unread_fetches.clone()))
            }
        }
    }

    /// Fills the page with what has `arrived` during a wait, or else from all leaders. Returns whether all
    /// partitions are at their ends.
    async fn fill(&mut self, page: &mut Page, arrived: Option<Vec<FetchedPartition>>) -> Result<bool> {
        if Instant::now() >= self.refresh_at {
            self.call.cluster.refresh(from_ref(&self.cursor.topic)).await?;
            self.refresh_at = Instant::now() + MAX_WAIT;
        }

        // Other metadata may have new partitions or leaders, for which nothing has waited.
        let metadata = self.call.cluster.known();
        let is_assigned = self.assigned_by.as_ref().is_some_and(|assigned| Arc::ptr_eq(assigned, &metadata));
        if is_assigned && let Some(response) = arrived {
            let response_is_at_end = self.fill_from_response(page, response).await?;
            // A response says nothing of other partitions, so it can't show that a reader has caught up.
            if self.is_at_end || page.records > 0 {
                return Ok(self.is_at_end && response_is_at_end);
            }
        }
        self.fill_from_all_leaders(page, &metadata).await
    }

    /// Returns whether the response's partitions are at their ends.
    async fn fill_from_response(&mut self, page: &mut Page, response: Vec<FetchedPartition>) -> Result<bool> {
        let mut is_at_end = true;
        for FetchedPartition { partition, offset, fetched } in response {
            // A fetch that began before an earlier page has other offsets, and is repeated at the cursor's.
            if self.cursor.offsets.get(&partition.partition) == Some(&offset)
                && !self.push(page, &partition, &fetched).await?
            {
                return Ok(false);
            }

            let Some(&position) = self.cursor.offsets.get(&partition.partition) else { continue };
            is_at_end &= position >= fetched.readable_end;
            self.fetcher.as_mut().expect("the response came from it").seek(&partition, position);
        }
        Ok(is_at_end)
    }

    /// Fetches once from each leader.
    async fn fill_from_all_leaders(&mut self, page: &mut Page, metadata: &Metadata) -> Result<bool> {
        self.assigned_by = None;

        let (requests, mut failure) = self.requests(metadata, page.max_bytes)?;
        let consumer = consumer(&self.call.cluster, page.max_bytes.div_ceil(requests.len().max(1)));
        let fetches =
            requests.iter().map(|(leader, from)| consumer.fetch_raw_from(*leader, from, Duration::ZERO));
        let mut responses = join_all(fetches).await;
        rotate(&mut responses);

        let mut fetched = Vec::new();
        let mut is_at_end = true;
        for response in responses {
            let outcomes = match response {
                Ok(outcomes) => outcomes,
                Err(error) => {
                    failure = Some(error.into());
                    continue;
                }
            };
            for (at, outcome) in outcomes {
                match outcome.map_err(Error::from) {
                    Ok(batches) => fetched.push((at, batches)),
                    Err(error) if error.is_transient() => failure = Some(error),
                    Err(error) => return Err(error),
                }
            }
        }

        for (at, fetched) in fetched {
            if !self.push(page, &at, &fetched).await? {
                return failure.map_or(Ok(false), Err);
            }
            is_at_end &= self.cursor.offsets[&at.partition] >= fetched.readable_end;
        }
        failure.map_or(Ok(is_at_end), Err)
    }

    /// Adds a partition's fetched records to the page, and returns whether all of them fitted.
    async fn push(&mut self, page: &mut Page, at: &TopicPartition, fetched: &FetchedRaw) -> Result<bool> {
        // The cursor passes a record only once the page has it, so every early return skips nothing. The
        // first batch may begin before the cursor.
        let position = self.cursor.offsets.get_mut(&at.partition).expect("it was requested");
        for batch in &fetched.batches {
            for record in records(batch).map_err(ClientError::from)? {
                let record = record.map_err(ClientError::from)?;
                if record.offset >= *position {
                    if !page.push(&self.style, at, &record).await? {
                        return Ok(false);
                    }
                    *position = record.offset.plus(1);
                }
            }
        }

        // The page has every fetched record. What remains before `next` is markers, aborted records or gaps.
        *position = fetched.next.max(*position);
        Ok(true)
    }

    /// The partitions by their leaders, and an error if one has none. New partitions join the cursor here.
    fn requests(&mut self, metadata: &Metadata, max_bytes: usize) -> Result<(ByLeader, Option<Error>)> {
        let cursor = &mut self.cursor;
        let topic = topics::find(metadata, &cursor.topic)?;
        if topic.id != cursor.id {
            return Err(Error::Recreated(cursor.topic.clone()));
        }

        if cursor.is_whole_topic {
            for id in topic.partitions.keys() {
                cursor.offsets.entry(*id).or_insert(Offset::ZERO);
            }
        }

        let mut requests = BTreeMap::<_, Vec<_>>::new();
        let mut failure = None;
        for (&id, &offset) in &cursor.offsets {
            let known =
                topic.partitions.get(&id).ok_or_else(|| topics::unknown_partition(&cursor.topic, id))?;
            let partition = TopicPartition { topic: cursor.topic.clone(), partition: id };
            match known.leader {
                Some(leader) => {
                    requests.entry(leader).or_default().push(FetchFrom::new(partition, offset, max_bytes))
                }
                None => failure = Some(ClientError::NoLeader { partition }.into()),
            }
        }

        requests.values_mut().for_each(|partitions| rotate(partitions));
        Ok((requests, failure))
    }
}

/// Whatever comes first fills a page first, so the order varies.
fn rotate<T>(items: &mut [T]) {
    items.rotate_left(now().raw() as usize % items.len().max(1));
}
