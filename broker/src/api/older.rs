//! Serves the request versions that Kafka 4 has dropped: a request is upgraded, begun like any other, and its
//! response is downgraded (decision 0081). Records are converted on the pool for slow checks.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::FutureExt;
use loggos_budget::{Budget, Lane, Permit, SMALL_BYTES};
use loggos_protocol::batch::DEFAULT_RECORDS_LIMIT;
use loggos_protocol::error::WireError;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::older::{self, DecompressionLimits, Downgrade, FETCH_BYTES, OlderFetch};
use loggos_protocol::kafka::{ApiKey, Request};
use loggos_registry::clock;

use super::lease::Lease;
use super::{Connection, Context, Outcome, Progress, throttling};
use crate::log::LogSlice;
use crate::rejection_log::{self, Kind, Reason};
use crate::security::{Access, Throttle};

loggos_metrics::declare! {
    CONVERTED_REQUESTS_TOTAL: Counter(Count) = "loggos_converted_requests_total",
        "Requests in versions that Kafka 4 has dropped, by API and version";
}

/// Why the connection must be closed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("the client has not logged in")]
    NoLogin,
    #[error("its records could not be converted")]
    LostThread,
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Self {
        Self::Close(failure.to_string())
    }
}

/// As [`begin`](super::begin), for a request that [is older](older::is_older).
pub async fn begin_older(
    broker: &Arc<Context>,
    connection: &Arc<Connection>,
    request: Request,
    permit: &mut Option<Permit>,
) -> Progress {
    let header = &request.header;
    let labels = [("api", header.api.name.to_owned()), ("version", header.version.to_string())];
    CONVERTED_REQUESTS_TOTAL.with(labels).increment(1);

    let begin = async {
        let converter = Converter::new(broker, connection, &request)?;
        match request.header.key() {
            ApiKey::Fetch => converter.begin_fetch(&request),
            _ => converter.begin_upgraded(request, permit).await,
        }
    };
    begin.await.unwrap_or_else(|failure| Progress::Complete(failure.into()))
}

struct Converter {
    broker: Arc<Context>,
    connection: Arc<Connection>,
    throttle: Throttle,
}

impl Converter {
    /// No older request is served before a login, so nothing is decompressed for a stranger.
    fn new(broker: &Arc<Context>, connection: &Arc<Connection>, request: &Request) -> Result<Self, Failure> {
        let security = &broker.security;
        let client_id = request.header.client_id.clone();
        let access = Access::new(security, connection.identity(), connection.peer, client_id);
        if access.lacks_login() {
            return Err(Failure::NoLogin);
        }

        let throttle = security.quotas.throttle(&connection.throttle, access.principal(), access.client_id());
        Ok(Self { broker: Arc::clone(broker), connection: Arc::clone(connection), throttle })
    }

    /// The connection begins no other request meanwhile, so no conversion reorders records.
    async fn begin_upgraded(
        self,
        request: Request,
        permit: &mut Option<Permit>,
    ) -> Result<Progress, Failure> {
        let budget = Budget::of_process();
        let is_produce = request.header.key() == ApiKey::Produce;
        // A set is in memory twice while it is converted: as messages and as records.
        let set_bytes = (budget.limit() / 2).min(DEFAULT_RECORDS_LIMIT);
        let request_bytes = self.broker.table.configs().socket_request_max_bytes;
        let upgrade =
            move || older::upgrade(&request, clock::now(), DecompressionLimits { set_bytes, request_bytes });
        let (upgraded, downgrade) = if is_produce { self.on_pool(upgrade).await?? } else { upgrade()? };

        // The batches take the place of the message sets, in memory and in the budget.
        if is_produce && upgraded.body.len() > SMALL_BYTES {
            *permit = Some(budget.charge(Lane::Produce, upgraded.body.len()));
        }
        if let Some((code, error)) = downgrade.first_refusal() {
            let what = format_args!("{code} for a message set ({error})");
            let remedy =
                "let it send valid sets that decompress to less than half of queued.max.request.bytes";
            let reason = Reason::new(Kind::ErrorCode(code.raw()), what, remedy);
            rejection_log::report(self.connection.peer, upgraded.header.client_id.as_deref(), &reason);
        }

        Ok(match super::begin(&self.broker, &self.connection, upgraded, permit).await {
            Progress::Complete(outcome) => Progress::Complete(downgraded(outcome, downgrade)),
            Progress::Pending(pending) => {
                Progress::pending(pending.map(move |outcome| downgraded(outcome, downgrade)))
            }
        })
    }

    /// A fetch has no effect that later requests rely on, so all its reads are in its second phase.
    fn begin_fetch(self, request: &Request) -> Result<Progress, Failure> {
        let fetch = OlderFetch::new(request, usize::from(rand::random::<u16>()))?;
        let arrived = Instant::now();
        Ok(Progress::pending(async move { self.fetch(fetch, arrived).await.unwrap_or_else(Outcome::from) }))
    }

    async fn fetch(&self, mut fetch: OlderFetch, arrived: Instant) -> Result<Outcome, Failure> {
        let mut room = None;
        loop {
            let read = fetch.next_read(arrived.elapsed());
            let progress = super::begin(&self.broker, &self.connection, read, &mut None).await;
            let outcome = match progress {
                Progress::Complete(outcome) => outcome,
                Progress::Pending(pending) => pending.await,
            };
            let Outcome::Reply(parts) = outcome else { return Ok(outcome) };

            let stored_bytes = parts.iter().map(stored_len).sum::<usize>();
            if stored_bytes == 0 {
                fetch.add_read(load(parts))?;
            } else {
                // A fetch that has room doesn't wait for more, or all of them could wait for each other.
                if room.is_none() {
                    let permit = Budget::of_process().acquire(Lane::Conversion, stored_bytes + FETCH_BYTES);
                    room = Some(Lease::of(permit.await));
                }
                fetch = self.convert(fetch, parts).await?;
            }

            if !fetch.must_read_on() {
                return Ok(Outcome::Frame(charged(fetch.response())));
            }
            // The next read may wait for records.
            if !fetch.has_news() {
                room = None;
            }
        }
    }

    async fn convert(
        &self,
        mut fetch: OlderFetch,
        parts: Vec<Part<LogSlice>>,
    ) -> Result<OlderFetch, Failure> {
        // A slow disk must not take the pool's few threads.
        let loaded = tokio::task::spawn_blocking(|| load(parts)).await.map_err(|_| Failure::LostThread)?;
        Ok(self.on_pool(move || fetch.add_read(loaded).map(|()| fetch)).await??)
    }

    /// Runs `work` off the network threads, and charges its time to the client's `request_percentage`.
    async fn on_pool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let throttle = self.throttle.clone();
        self.broker
            .validation
            .run(move || throttling::timed(&throttle, work))
            .await
            .ok_or(Failure::LostThread)
    }
}

fn downgraded(outcome: Outcome, downgrade: Downgrade) -> Outcome {
    let Outcome::Frame(frame) = outcome else { return outcome };
    downgrade.response(&frame).map_or_else(|error| Failure::from(error).into(), Outcome::Frame)
}

const fn stored_len(part: &Part<LogSlice>) -> usize {
    match part {
        Part::Bytes(_) => 0,
        Part::Records(slice) => slice.len(),
    }
}

/// Reads a response's slices, which may wait for the disk.
fn load(parts: Vec<Part<LogSlice>>) -> Vec<Part<Option<Bytes>>> {
    let read = |slice: LogSlice| {
        // After an error, the next fetch locates the corruption.
        slice.prefetched().or_else(|| slice.read().inspect_err(|_| slice.invalidate()).ok())
    };
    let load = |part| match part {
        Part::Bytes(bytes) => Part::Bytes(bytes),
        Part::Records(slice) => Part::Records(read(slice)),
    };
    parts.into_iter().map(load).collect()
}

/// Counts a response towards the budget until it is sent.
fn charged(frame: Bytes) -> Bytes {
    struct Charged {
        frame: Bytes,
        _lease: Lease,
    }

    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.frame
        }
    }

    if frame.len() <= SMALL_BYTES {
        return frame;
    }
    let lease = Lease::of(Budget::of_process().charge(Lane::Conversion, frame.len()));
    Bytes::from_owner(Charged { frame, _lease: lease })
}
