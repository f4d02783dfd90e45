//! One partition's objects in a bucket. A put makes a file visible atomically, and the manifest is replaced
//! by a conditional put.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;

use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload, UpdateVersion};
use object_store::{WriteMultipart, parse_url_opts};
use tokio::task::block_in_place;

use crate::environment::staging_directories;
use crate::store_types::{MANIFEST, StoreError, TempFile, is_data};

/// Larger files are uploaded in parts of this size.
const PART_BYTES: usize = 8 * 1024 * 1024;
/// Parts in flight.
const PARTS_IN_FLIGHT: usize = 4;

/// A bucket, and a prefix in it.
#[derive(Clone, Debug)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
}

impl Bucket {
    /// Opens a URL such as s3://bucket/prefix, configured by the environment (AWS_…, GOOGLE_…, AZURE_…).
    pub fn open(url: &str) -> Result<Self, StoreError> {
        let parsed = url::Url::parse(url).map_err(|error| StoreError::InvalidUrl(url.to_owned(), error))?;
        let environment = loggos_trust::store_credentials::from_environment();
        let (store, prefix) = parse_url_opts(&parsed, environment)
            .map_err(|error| StoreError::InvalidStore(url.to_owned(), error))?;
        Ok(Self { store: Arc::from(store), prefix })
    }

    pub fn objects_in(&self, dir: &str) -> Prefix {
        Prefix { store: Arc::clone(&self.store), prefix: below(&self.prefix, dir), seen: None }
    }
}

/// Joins part by part, because `Path::join` escapes a slash.
fn below(prefix: &Path, name: &str) -> Path {
    name.split('/').fold(prefix.clone(), Path::join)
}

/// A file without a name in `directory`.
fn unnamed_file(directory: &std::path::Path) -> Result<TempFile, StoreError> {
    let failed = || StoreError::disk(format!("a temporary file in {} (TMPDIR)", directory.display()));
    let path = directory.join(format!("loggos-load-{:016x}", rand::random::<u64>()));
    let file = File::options().read(true).write(true).create_new(true).open(&path).map_err(failed())?;
    std::fs::remove_file(&path).map_err(failed())?;
    Ok(TempFile { path: None, file })
}

/// One partition's objects.
#[derive(Debug)]
pub struct Prefix {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// The manifest that this run saw or wrote last.
    seen: Option<UpdateVersion>,
}

impl Prefix {
    fn failed(&self, name: &str) -> impl FnOnce(Error) -> StoreError {
        let what = format!("object {}", below(&self.prefix, name));
        move |source| StoreError::Object { what, source }
    }

    async fn read(&self) -> Result<Option<(Vec<u8>, UpdateVersion)>, StoreError> {
        let found = match self.store.get(&self.prefix.clone().join(MANIFEST)).await {
            Err(Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(self.failed(MANIFEST))?,
        };
        let version = UpdateVersion { e_tag: found.meta.e_tag.clone(), version: found.meta.version.clone() };
        let bytes = found.bytes().await.map_err(self.failed(MANIFEST))?;
        Ok(Some((bytes.to_vec(), version)))
    }

    pub async fn manifest(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        let (bytes, seen) = self.read().await?.unzip();
        self.seen = seen;
        Ok(bytes)
    }

    /// Writes the manifest if it is what this run saw or wrote last. Returns whether it was.
    pub async fn swap(&mut self, manifest: &[u8]) -> Result<bool, StoreError> {
        let mode = self.seen.clone().map_or(PutMode::Create, PutMode::Update);
        let payload = PutPayload::from(manifest.to_vec());
        let path = self.prefix.clone().join(MANIFEST);
        match self.store.put_opts(&path, payload, PutOptions::from(mode)).await {
            Ok(put) => {
                self.seen = Some(UpdateVersion { e_tag: put.e_tag, version: put.version });
                Ok(true)
            }
            Err(Error::Precondition { .. } | Error::AlreadyExists { .. }) => {
                // It may be our own write, retried after a lost response. No two manifests are equal.
                let ours = self.read().await?.filter(|(bytes, _)| bytes == manifest);
                self.seen = ours.map(|(_, version)| version);
                Ok(self.seen.is_some())
            }
            Err(error) => Err(self.failed(MANIFEST)(error)),
        }
    }

    /// The names of all visible files.
    pub async fn names(&self) -> Result<Vec<String>, StoreError> {
        let found: Vec<_> =
            self.store.list(Some(&self.prefix)).try_collect().await.map_err(self.failed(""))?;
        let prefix = format!("{}/", self.prefix);
        let names = found.iter().filter_map(|object| object.location.as_ref().strip_prefix(&prefix));
        Ok(names.filter(|name| is_data(name)).map(str::to_owned).collect())
    }

    /// Creates an unlinked local file, which disappears with the process.
    pub fn begin(&self) -> Result<TempFile, StoreError> {
        let directories = staging_directories(std::env::var_os("TMPDIR"));
        let (first, others) = directories.split_first().expect("there is always one");
        others.iter().fold(unnamed_file(first), |begun, other| begun.or_else(|_| unnamed_file(other)))
    }

    /// Uploads a file, in parts if it is large. It becomes visible when all parts are there.
    pub async fn publish(&self, mut hidden: TempFile, name: &str) -> Result<(), StoreError> {
        let path = below(&self.prefix, name);
        let unreadable = || StoreError::disk("reading a temporary file back");
        std::io::Seek::rewind(&mut hidden.file).map_err(unreadable())?;
        let length = hidden.file.metadata().map_err(unreadable())?.len();
        if length <= PART_BYTES as u64 {
            let mut bytes = Vec::new();
            block_in_place(|| hidden.file.read_to_end(&mut bytes)).map_err(unreadable())?;
            self.store.put(&path, PutPayload::from(bytes)).await.map_err(self.failed(name))?;
            return Ok(());
        }
        let upload = self.store.put_multipart(&path).await.map_err(self.failed(name))?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        loop {
            let mut part = Vec::with_capacity(PART_BYTES);
            let read = block_in_place(|| (&mut hidden.file).take(PART_BYTES as u64).read_to_end(&mut part));
            if read.map_err(unreadable())? == 0 {
                break;
            }
            upload.wait_for_capacity(PARTS_IN_FLIGHT).await.map_err(self.failed(name))?;
            upload.put(part.into());
        }
        upload.finish().await.map_err(self.failed(name))?;
        Ok(())
    }

    /// Removes a file, if it exists.
    pub async fn remove(&self, name: &str) -> Result<(), StoreError> {
        match self.store.delete(&below(&self.prefix, name)).await {
            Err(Error::NotFound { .. }) => Ok(()),
            outcome => outcome.map_err(self.failed(name)),
        }
    }
}
