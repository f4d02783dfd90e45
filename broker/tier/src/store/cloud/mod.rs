//! S3, GCS and Azure, through `object_store`. Its retries are off, so that callers see throttling.

mod bucket;
mod errors;
pub mod options;
mod transport;

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetRange, PutMode, PutResult};
use tokio::runtime::{Builder, Runtime};

use super::{Object, Sink, Store, StoreError, redacted};

pub use bucket::{Bucket, UploadError, Version};

/// The object with which conditional writes are probed. It stays, so that a later probe is one request.
const PROBE: &str = "conditional-write-probe";
/// Sockets and proxies may hold so much of an upload that is sent, for which it gets a second timeout.
const BUFFERED_BYTES: f64 = (8 << 20) as f64;
/// While an upload is sent, the HTTP client's `TCP_USER_TIMEOUT` ends it after 30 s without progress. This
/// limit is for systems without that option.
const UPLOAD_TIMEOUT_MAX: Duration = Duration::from_secs(3600);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Drives the connections away from the broker's threads, which serve its clients.
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().min(4));
    Builder::new_multi_thread().worker_threads(threads).thread_name("tier-store").enable_all().build()
});

pub(super) struct CloudStore {
    client: Box<dyn options::Client>,
    prefix: Path,
    /// The store's URL, without credentials.
    url: String,
    is_probed: AtomicBool,
    /// The longest wait for a response, or for its next bytes.
    timeout: Duration,
}

impl fmt::Debug for CloudStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.url)
    }
}

/// Runs requests on the calling thread, which therefore also signs them.
fn block_on<T>(requests: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
    let runtime = RUNTIME.as_ref().map_err(|error| StoreError::Unavailable(error.to_string()))?;
    let _context = runtime.enter();
    // This executor never refills Tokio's cooperative budget, so the requests must not depend on it.
    futures::executor::block_on(tokio::task::unconstrained(requests))
}

impl CloudStore {
    pub(super) fn open(url: &str) -> Result<Self, StoreError> {
        Self::open_with(url, options::MachineCredentials::DefaultEndpoint)
    }

    fn open_with(url: &str, machine: options::MachineCredentials) -> Result<Self, StoreError> {
        let (client, prefix, timeout) =
            options::client(url, loggos_trust::store_credentials::from_environment(), machine)
                .map_err(|error| super::invalid(url, error))?;
        Ok(Self { client, prefix, url: redacted(url), is_probed: AtomicBool::new(false), timeout })
    }

    /// Joins part by part, because `Path::join` escapes a slash.
    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), Path::join)
    }

    fn timed_out(&self, after: Duration) -> StoreError {
        StoreError::Unavailable(format!("{}: timed out after {after:.0?}", self.url))
    }

    async fn within<T>(&self, step: impl Future<Output = T>) -> Result<T, StoreError> {
        tokio::time::timeout(self.timeout, step).await.map_err(|_| self.timed_out(self.timeout))
    }

    /// Runs a `request` that uploads `content`, for as long as it makes progress.
    fn send<T>(&self, content: Bytes, request: impl Future<Output = T>) -> Result<T, StoreError> {
        let timeout = self.timeout.mul_f64(1.0 + (content.len() as f64 / BUFFERED_BYTES).min(1.0));
        let is_sending = Arc::new(AtomicBool::new(false));
        let content = transport::Content { bytes: content, is_sending: Arc::clone(&is_sending) };
        let began = Instant::now();
        let mut sent_after = Duration::ZERO;

        block_on(async {
            let mut request = std::pin::pin!(transport::UPLOAD.scope(content, request));
            loop {
                if let Ok(response) = tokio::time::timeout(PROGRESS_INTERVAL, &mut request).await {
                    return Ok(response);
                }

                let elapsed = began.elapsed();
                if is_sending.load(Ordering::Relaxed) {
                    sent_after = elapsed;
                }
                // The buffers of a slow link drain as slowly as they were filled.
                if elapsed >= (2 * sent_after).min(UPLOAD_TIMEOUT_MAX) + timeout {
                    return Err(self.timed_out(timeout));
                }
            }
        })
    }

    /// Fails with `Exists` if the condition of `mode` doesn't hold.
    fn write(&self, name: &str, content: Bytes, mode: PutMode) -> Result<PutResult, StoreError> {
        let path = self.path(name);
        match self.send(content.clone(), self.client.put_opts(&path, content.into(), mode.into()))? {
            Ok(written) => Ok(written),
            Err(error) if errors::is_failed_condition(&error) => Err(StoreError::Exists(name.to_owned())),
            Err(error) => Err(errors::classify(&self.url, None, &error)),
        }
    }

    /// Checks, once, that the store refuses to create an object twice. Some accept the condition and ignore
    /// it.
    fn probe(&self, name: &str, content: &Bytes) -> Result<(), StoreError> {
        if self.is_probed.load(Ordering::Relaxed) {
            return Ok(());
        }

        // The first write may create the object. The second must then be refused.
        for _ in 0..2 {
            match self.write(name, content.clone(), PutMode::Create) {
                Err(StoreError::Exists(_)) => {
                    self.is_probed.store(true, Ordering::Relaxed);
                    return Ok(());
                }
                written => drop(written?),
            }
        }
        Err(StoreError::Unconditional(format!("{} ignores If-None-Match", self.url)))
    }
}

impl Store for CloudStore {
    fn has_timeouts(&self) -> bool {
        true
    }

    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.write(name, content, PutMode::Overwrite).map(drop)
    }

    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.probe(PROBE, &Bytes::from_static(b"loggos"))?;
        let error = match self.write(name, content.clone(), PutMode::Create) {
            Err(error @ (StoreError::Exists(_) | StoreError::Unavailable(_))) => error,
            written => return written.map(drop),
        };

        // It may be our own write, whose response was lost.
        match (self.get(name, None), error) {
            (Ok(found), _) if found == content => Ok(()),
            (Ok(_), _) => Err(StoreError::Exists(name.to_owned())),
            (Err(StoreError::NotFound(_)), StoreError::Exists(_)) => Err(StoreError::Unavailable(format!(
                "{}: a concurrent write of {name} is unfinished",
                self.url
            ))),
            (Err(unread), StoreError::Exists(_)) => Err(unread),
            (Err(_), error) => Err(error),
        }
    }

    fn read(&self, name: &str, range: Option<Range<u64>>, sink: Sink<'_>) -> Result<(), StoreError> {
        if range.as_ref().is_some_and(Range::is_empty) {
            return Ok(());
        }

        let range = range.map(|range| match i64::try_from(range.end) {
            Ok(_) => GetRange::Bounded(range),
            Err(_) => GetRange::Offset(range.start),
        });
        let failed = |error: Error| errors::classify(&self.url, Some(name), &error);

        block_on(async {
            let options = GetOptions { range, ..GetOptions::default() };
            let mut chunks = match self.within(self.client.get_opts(&self.path(name), options)).await? {
                Err(error) if errors::is_beyond_end(&error) => return Ok(()),
                response => response.map_err(failed)?.into_stream(),
            };
            while let Some(chunk) = self.within(chunks.next()).await? {
                if sink(&chunk.map_err(failed)?).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }

    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        let mut objects = self.client.list(Some(&self.path(directory)));
        let mut next = None;
        loop {
            // `visit` runs outside, since it may call the store.
            block_on(async {
                next = self
                    .within(objects.next())
                    .await?
                    .transpose()
                    .map_err(|error| errors::classify(&self.url, None, &error))?;
                Ok(())
            })?;

            let Some(object) = next.take() else { return Ok(()) };
            let below = object.location.as_ref().strip_prefix(self.prefix.as_ref()).unwrap_or_default();
            visit(Object { name: below.trim_start_matches('/').to_owned(), len: object.size });
        }
    }

    fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        block_on(async {
            let mut deleted = self.client.delete_stream(futures::stream::iter(paths).boxed());
            while let Some(outcome) = self.within(deleted.next()).await? {
                // `classify` gives `NotFound` only for a named object. The name itself isn't needed here.
                match outcome.map_err(|error| errors::classify(&self.url, Some(""), &error)) {
                    Ok(_) | Err(StoreError::NotFound(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }
}
