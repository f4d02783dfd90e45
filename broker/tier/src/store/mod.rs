//! An object store. Names are relative to the store's URL, with `/` between their components.

#[cfg(feature = "cloud")]
pub mod cloud;
mod directory;
mod metered;
mod reserve;
mod retrying;
#[cfg(test)]
mod tests;
mod watchdog;

use std::fmt::Debug;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::sentences::STORE_IS_FULL;
use loggos_storage::disk::FsDisk;

pub use directory::DirectoryStore;
use metered::Metered;
pub use retrying::{Retrying, retry};
use watchdog::Watchdog;

/// The directory of all snapshots.
pub const SNAPSHOTS: &str = "snapshots";
/// Has the number of the last snapshot, whose loss no listing would show.
pub(crate) const LAST_NUMBER: &str = "last-snapshot";
const LIVENESS: &str = "liveness/";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("object {0} is missing")]
    NotFound(String),
    #[error("object {0} is in an archive storage class")]
    Archived(String),
    /// [`Store::create`] found other content under the name.
    #[error("object {0} exists already")]
    Exists(String),
    #[error("the object store throttles requests: {0}")]
    Throttled(String),
    /// After a failed write, the object may exist or appear later.
    #[error("the object store is unavailable: {0}")]
    Unavailable(String),
    /// Only from a directory.
    #[error("{STORE_IS_FULL}: {0}")]
    Full(String),
    #[error("the object store denies access; check the credentials and their permissions: {0}")]
    Denied(String),
    #[error("the object store rejects the request: {0}")]
    Rejected(String),
    #[error("the bucket of {0} doesn't exist; create it, or correct the URL")]
    NoBucket(String),
    #[error("the object store lacks conditional writes, without which two writers could both own it: {0}")]
    Unconditional(String),
    /// Only from [`open`].
    #[error("can't use {url}: {reason}")]
    InvalidUrl { url: String, reason: String },
}

impl StoreError {
    /// Whether the same request may succeed a moment later.
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Throttled(_) | Self::Unavailable(_))
    }
}

/// Opens `s3://…`, `gs://…`, `az://…`, `file://…` or a directory's path. It sends no request and creates
/// nothing.
pub fn open(url: &str) -> Result<Arc<dyn Store>, StoreError> {
    match scheme(url) {
        None => open_directory(url.as_ref()),
        Some((_, rest)) if !rest.starts_with("//") => Err(invalid(url, "a URL begins as in s3://BUCKET")),
        Some(("file", path)) => open_directory(path[2..].as_ref()),
        #[cfg(feature = "cloud")]
        Some(_) => Ok(Arc::new(Metered(cloud::CloudStore::open(url)?))),
        #[cfg(not(feature = "cloud"))]
        Some(_) => Err(invalid(url, "this program was built without object stores (Cargo feature cloud)")),
    }
}

/// A URL's scheme, and what follows its colon; `None` for a path.
fn scheme(url: &str) -> Option<(&str, &str)> {
    url.split_once(':').filter(|(scheme, _)| !scheme.contains('/'))
}

/// As [`open`], for a directory.
pub fn open_directory(path: &Path) -> Result<Arc<dyn Store>, StoreError> {
    let root = std::path::absolute(path).map_err(|error| invalid(&path.to_string_lossy(), error))?;
    let name = root.display().to_string();
    Ok(Arc::new(Metered(Watchdog::new(DirectoryStore::new(Arc::new(FsDisk), root), name))))
}

/// A store's URL for messages: without its options and user, which may be credentials.
pub fn redacted(url: &str) -> String {
    let Some((scheme, rest)) = scheme(url) else { return url.to_owned() };
    let location = rest.split(['?', '#']).next().unwrap_or_default();
    match location.rsplit_once('@') {
        Some((_, bucket)) => format!("{scheme}://{bucket}"),
        // A password that has a `?` or a `#`.
        None if location.contains(':') && rest.contains('@') => format!("{scheme}://…"),
        None => format!("{scheme}:{location}"),
    }
}

/// As [`redacted`], with all options: only keys, secrets, tokens and URLs with a login are hidden.
pub fn without_secrets(url: &str) -> String {
    if scheme(url).is_none() {
        return redacted(url);
    }
    let Some((_, query)) = url.split_once('?') else { return redacted(url) };

    let options = query.split('&').filter_map(|option| option.split_once('='));
    let options =
        options.map(|(name, value)| format!("{name}={}", if is_secret(name, value) { "***" } else { value }));
    format!("{}?{}", redacted(url), options.collect::<Vec<_>>().join("&"))
}

fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let has_login = value.contains('@') || value.contains("%40");
    has_login || ["key", "secret", "token"].iter().any(|word| name.contains(word))
}

fn invalid(url: &str, reason: impl ToString) -> StoreError {
    StoreError::InvalidUrl { url: redacted(url), reason: reason.to_string() }
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    pub name: String,
    pub len: u64,
}

/// Takes the chunks of an object as they arrive.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> ControlFlow<()>;

/// Every call blocks until it is done or makes no progress. Only [`retry`] repeats a failed one.
pub trait Store: Debug + Send + Sync {
    /// Writes an object atomically and durably.
    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError>;

    /// As `put`, unless the name is taken. Finding the same content there is a success.
    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError>;

    /// Streams an object, or a range of it, until `sink` breaks. A range beyond its end is shortened.
    fn read(&self, name: &str, range: Option<Range<u64>>, sink: Sink<'_>) -> Result<(), StoreError>;

    /// Visits the objects below a directory such as `parts`, at any depth and in any order.
    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError>;

    /// Deletes objects; a missing one is no error.
    fn delete(&self, names: &[String]) -> Result<(), StoreError>;

    /// Whether a call that makes no progress fails by itself. A directory can hang.
    fn has_timeouts(&self) -> bool {
        false
    }

    /// As `read`, into memory.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let mut content = Vec::new();
        self.read(name, range, &mut |chunk| {
            content.extend_from_slice(chunk);
            ControlFlow::Continue(())
        })?;
        Ok(content.into())
    }
}

/// Runs work that waits for the store.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
