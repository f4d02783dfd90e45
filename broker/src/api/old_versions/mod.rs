//! Serves the old request versions that Kafka 4 has dropped: the request is up-converted and handled like any
//! other, and the response is down-converted (decision 0081). Records are converted on the thread pool that
//! also does the slow validation of produced batches, and only after the request has passed its limits and
//! authorization.

pub(super) mod converted_response;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::FutureExt;
use loggos_budget::{Budget, Lane, Permit, SMALL_BYTES};
use loggos_protocol::acl::Operation::Write;
use loggos_protocol::acl::Resource;
use loggos_protocol::batch::DEFAULT_RECORDS_LIMIT;
use loggos_protocol::error::WireError;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::older::{self, DecompressionLimits, Downgrade, OlderFetch, Recipe};
use loggos_protocol::kafka::{ApiKey, Request};
use loggos_protocol::quota::QuotaType;
use loggos_registry::clock;

use super::entry_limit::{EntryLimit, TooManyEntries};
use super::memory_lease::MemoryLease;
use super::{
    ApiConnection, BrokerContext, ConvertedResponse, HandlerResult, RequestSource, ResponseAction, throttling,
};
use crate::log::LogSlice;
use crate::partition::append_policy::CodecSpeed;
use crate::rejection_log::{self, ClientRejection, RejectionKind};
use crate::security::{ClientAccess, ConnectionThrottle, Enforcement};
use converted_response::{ChargedFrame, FrameRebuilder, STEP_BYTES};

loggos_metrics::declare! {
    CONVERTED_REQUESTS_TOTAL: Counter(Count) = "loggos_converted_requests_total",
        "Requests in versions that Kafka 4 has dropped, by API and version";
}

/// Why the connection must be closed.
#[derive(Debug, thiserror::Error)]
enum ConversionFailure {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    TooManyEntries(#[from] TooManyEntries),
    #[error("the client has not logged in")]
    NoLogin,
    #[error("its records could not be converted")]
    LostThread,
}

impl From<ConversionFailure> for ResponseAction {
    fn from(failure: ConversionFailure) -> Self {
        Self::Close(failure.to_string())
    }
}

/// Like [`begin`](super::begin), for a request in an [old version](older::is_older).
pub async fn begin_older(
    broker: &Arc<BrokerContext>,
    connection: &Arc<ApiConnection>,
    request: Request,
    permit: &mut Option<Permit>,
) -> HandlerResult {
    let header = &request.header;
    let labels = [("api", header.api.name.to_owned()), ("version", header.version.to_string())];
    CONVERTED_REQUESTS_TOTAL.with(labels).increment(1);

    let begin = async {
        let converter = Converter::new(broker, connection, &request)?;
        let partitions = older::survey(&request, |_| {})?;
        let mut limit = EntryLimit::of(broker, &converter.access, &request);
        while partitions.is_some_and(|partitions| partitions > limit.entries()) {
            limit.raise(&request).await?;
        }

        // `older::survey` counts the partitions of only some request types. If it gave no count, the limit on
        // a request's size in partitions wasn't checked above. Then pass the up-converted request on as a
        // client's, so that the normal path checks that limit.
        let source = if partitions.is_some() { RequestSource::Converter } else { RequestSource::Client };
        let progress = match request.header.key() {
            ApiKey::Fetch => converter.begin_fetch(&request)?,
            ApiKey::Produce => converter.begin_produce(request, permit).await?,
            _ => {
                let (upgraded, downgrade) = converter.upgrade(&request)?;
                drop(request);
                converter.begin_upgraded(upgraded, downgrade, source, permit).await
            }
        };
        Ok::<_, ConversionFailure>(progress.holding(limit.into_room()))
    };
    begin.await.unwrap_or_else(|failure| HandlerResult::Complete(failure.into()))
}

#[derive(Clone)]
struct Converter {
    broker: Arc<BrokerContext>,
    connection: Arc<ApiConnection>,
    access: Arc<ClientAccess>,
    throttle: ConnectionThrottle,
}

impl Converter {
    /// Fails if a required login is missing, so that nothing is decompressed for an unauthenticated client.
    fn new(
        broker: &Arc<BrokerContext>,
        connection: &Arc<ApiConnection>,
        request: &Request,
    ) -> Result<Self, ConversionFailure> {
        let security = &broker.security;
        let access = connection.access(security, request.header.client_id.as_ref());
        if access.lacks_login() {
            return Err(ConversionFailure::NoLogin);
        }

        let throttle = security.quotas.throttle(&connection.throttle, access.principal(), access.client_id());
        Ok(Self { broker: Arc::clone(broker), connection: Arc::clone(connection), access, throttle })
    }

    /// Up-converts and begins an old Produce. The connection begins no other request meanwhile, so the
    /// conversion can't reorder records.
    async fn begin_produce(
        &self,
        request: Request,
        permit: &mut Option<Permit>,
    ) -> Result<HandlerResult, ConversionFailure> {
        // A throttled client waits before its records are converted. Pass 0 bytes here, because the request's
        // size is charged to the quota after the conversion.
        throttling::admit(&self.throttle, &request.header, 0, permit).await;

        // The conversion discards a denied topic's records for good, so it must not rely on stale ACLs.
        if self.has_denied_topic(&request)? {
            self.broker.security.store.refresh().await;
        }

        let sent_bytes = request.body.len();
        let converter = self.clone();
        let (upgraded, downgrade) = self.on_pool(sent_bytes, move || converter.upgrade(&request)).await??;
        let upgraded_bytes = upgraded.body.len();

        // The converted batches replace the original message sets in memory. So replace the request's
        // reservation in the memory budget by one for the new size.
        if upgraded_bytes > SMALL_BYTES {
            *permit = Some(Budget::of_process().charge(Lane::Produce, upgraded_bytes));
        }
        if let Some((code, error)) = downgrade.first_refusal() {
            let what = format_args!("{code} for a message set ({error})");
            let remedy =
                "let it send valid sets that decompress to less than half of queued.max.request.bytes";
            let reason = ClientRejection::new(RejectionKind::ErrorCode(code.raw()), what, remedy);
            rejection_log::report(self.connection.peer, upgraded.header.client_id.as_deref(), &reason);
        }

        // `begin_upgraded` charges the produce quota for the converted request's size. If the client sent
        // more bytes than that, charge the difference too.
        let progress = self.begin_upgraded(upgraded, downgrade, RequestSource::Converter, permit).await;
        self.throttle.charge(QuotaType::Produce, sent_bytes.saturating_sub(upgraded_bytes) as f64);
        Ok(progress)
    }

    fn may_write(&self, topic: &str) -> bool {
        self.access.allows(Write, Resource::topic(topic))
    }

    fn has_denied_topic(&self, produce: &Request) -> Result<bool, WireError> {
        let mut is_denied = false;
        if self.access.enforcement() == Enforcement::On {
            older::survey(produce, |topic| is_denied = is_denied || !self.may_write(topic))?;
        }
        Ok(is_denied)
    }

    fn upgrade(&self, request: &Request) -> Result<(Request, Downgrade), WireError> {
        let limits = DecompressionLimits {
            // One message set may decompress to at most half of the memory budget, because the conversion
            // holds it twice: as old messages and as new records.
            set_bytes: (Budget::of_process().limit() / 2).min(DEFAULT_RECORDS_LIMIT),
            request_bytes: self.broker.table.configs().socket_request_max_bytes,
        };
        older::upgrade(request, clock::now(), limits, |topic| self.may_write(topic))
    }

    async fn begin_upgraded(
        &self,
        upgraded: Request,
        downgrade: Downgrade,
        source: RequestSource,
        permit: &mut Option<Permit>,
    ) -> HandlerResult {
        match super::begin(&self.broker, &self.connection, &upgraded, source, permit).await {
            HandlerResult::Complete(outcome) => HandlerResult::Complete(downgraded(outcome, downgrade)),
            HandlerResult::Pending(pending) => {
                HandlerResult::pending(pending.map(move |outcome| downgraded(outcome, downgrade)))
            }
        }
    }

    /// Begins a Fetch of an old version. All reads happen in the returned future, while the connection's
    /// later requests begin, because no later request depends on a fetch.
    fn begin_fetch(self, request: &Request) -> Result<HandlerResult, ConversionFailure> {
        let mut fetch = OlderFetch::new(request, usize::from(rand::random::<u16>()))?;
        // Limit the response to one second of the quota, as for a current Fetch. A larger response could need
        // more than the maximum throttle time.
        if let Some(rate) = self.throttle.limit(QuotaType::Fetch) {
            fetch.limit_to(rate as usize);
        }

        let arrived = Instant::now();
        Ok(HandlerResult::pending(async move {
            self.fetch(fetch, arrived).await.unwrap_or_else(ResponseAction::from)
        }))
    }

    async fn fetch(
        &self,
        mut fetch: OlderFetch,
        arrived: Instant,
    ) -> Result<ResponseAction, ConversionFailure> {
        // `room` is this fetch's reservation in the memory budget for converting records. It is a
        // `MemoryLease`, which expires, so that a read from a hung disk can't keep the memory from the
        // consumers of other disks.
        let mut room = None;
        let mut sources = Vec::new();
        loop {
            let read = fetch.next_read(arrived.elapsed());
            let progress =
                super::begin(&self.broker, &self.connection, &read, RequestSource::Converter, &mut None)
                    .await;
            let outcome = match progress {
                HandlerResult::Complete(outcome) => outcome,
                HandlerResult::Pending(pending) => pending.await,
            };
            let ResponseAction::Reply(parts) = outcome else { return Ok(outcome) };

            let slices = Vec::from_iter(parts.iter().filter_map(slice_of));
            let stored_bytes = slices.iter().map(LogSlice::len).sum::<usize>();
            let used = if stored_bytes == 0 {
                fetch.add_read(load(parts))?
            } else {
                // Reserve memory only if this fetch holds none yet. Fetches that each held some memory and
                // waited for more could deadlock.
                if room.is_none() {
                    room = Some(acquire_room(fetch.room(stored_bytes)).await);
                }
                let loaded = off_pool(|| load(parts)).await?;
                let convert = move || fetch.add_read(loaded).map(|used| (fetch, used));
                let (converted, used) = self.on_pool(stored_bytes, convert).await??;
                fetch = converted;
                used
            };
            sources.extend(used.into_iter().map(|position| slices[position].clone()));

            if !fetch.must_read_on() {
                return Ok(self.respond(fetch, sources));
            }
            // Release the memory while the response is empty: the next read may wait for records, or need
            // more memory.
            if fetch.message_bytes() == 0 {
                room = None;
            }
        }
    }

    fn respond(&self, fetch: OlderFetch, sources: Vec<LogSlice>) -> ResponseAction {
        let message_bytes = fetch.message_bytes();
        self.throttle.charge(QuotaType::Fetch, message_bytes as f64);

        let (frame, recipe) = fetch.response(self.throttle.time_ms(QuotaType::Fetch));
        if message_bytes <= STEP_BYTES {
            return ResponseAction::Frame(frame.into());
        }

        let converter = self.clone();
        let recipe = Arc::new(recipe);
        let rebuild: FrameRebuilder =
            Box::new(move || converter.clone().rebuild(Arc::clone(&recipe), sources.clone()).boxed());
        ResponseAction::Converted(Box::new(ConvertedResponse::new(ChargedFrame::new(frame), rebuild)))
    }

    async fn rebuild(self, recipe: Arc<Recipe>, sources: Vec<LogSlice>) -> Option<ChargedFrame> {
        let stored_bytes = sources.iter().map(LogSlice::len).sum();
        let _room = acquire_room(recipe.room(stored_bytes)).await;

        let loaded = off_pool(move || Vec::from_iter(sources.iter().map(read_slice))).await.ok()?;
        let frame = self.on_pool(stored_bytes, move || recipe.build(&loaded)).await.ok()??;
        Some(ChargedFrame::new(frame))
    }

    /// Runs `work`, which converts `bytes`, off the network threads, and charges its time to the client's
    /// `request_percentage`.
    async fn on_pool<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ConversionFailure> {
        let throttle = self.throttle.clone();
        self.broker
            .validation
            .run(CodecSpeed::Fast, bytes, move || throttling::timed(&throttle, work))
            .await
            .ok_or(ConversionFailure::LostThread)
    }
}

fn downgraded(outcome: ResponseAction, downgrade: Downgrade) -> ResponseAction {
    let ResponseAction::Frame(frame) = outcome else { return outcome };
    match downgrade.response(&frame.freeze()) {
        Ok(frame) => ResponseAction::Frame(frame.into()),
        Err(error) => ConversionFailure::from(error).into(),
    }
}

async fn acquire_room(bytes: usize) -> MemoryLease {
    MemoryLease::of(Budget::of_process().acquire(Lane::Conversion, bytes).await)
}

/// Runs work that waits for the disk on a blocking thread, so that it doesn't occupy the small conversion
/// pool.
async fn off_pool<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ConversionFailure> {
    tokio::task::spawn_blocking(work).await.map_err(|_| ConversionFailure::LostThread)
}

fn slice_of(part: &Part<LogSlice>) -> Option<LogSlice> {
    match part {
        Part::Bytes(_) => None,
        Part::Records(slice) => Some(slice.clone()),
    }
}

/// Reads into memory the records of a response, which `parts` has as ranges of segment files. A range that
/// can't be read becomes `None`.
fn load(parts: Vec<Part<LogSlice>>) -> Vec<Part<Option<Bytes>>> {
    let load = |part| match part {
        Part::Bytes(bytes) => Part::Bytes(bytes),
        Part::Records(slice) => Part::Records(read_slice(&slice)),
    };
    parts.into_iter().map(load).collect()
}

/// Reads a range of a segment file, which may block on the disk. After an error, the range no longer counts
/// as verified, so that the next fetch verifies it and locates the corruption.
fn read_slice(slice: &LogSlice) -> Option<Bytes> {
    slice.prefetched().or_else(|| slice.read().inspect_err(|_| slice.invalidate()).ok())
}
