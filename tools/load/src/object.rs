//! One partition's objects in a bucket. A put makes a file visible atomically, and the manifest is replaced
//! by a conditional put.

use std::fs::File;
use std::io::Write;
use std::ops::ControlFlow;

use bytes::Bytes;
use loggos_tier::store::cloud::{Bucket, UploadError, Version};
use loggos_tier::store::{self, Store};

use crate::environment::staging_directories;
use crate::store_types::{MANIFEST, StoreError, TempFile, is_data};

/// A file without a name in `directory`.
fn unnamed_file(directory: &std::path::Path) -> Result<TempFile, StoreError> {
    let failed = || StoreError::disk(format!("a temporary file in {} (TMPDIR)", directory.display()));
    let path = directory.join(format!("loggos-load-{:016x}", rand::random::<u64>()));
    let file = File::options().read(true).write(true).create_new(true).open(&path).map_err(failed())?;
    std::fs::remove_file(&path).map_err(failed())?;
    Ok(TempFile { path: None, file })
}

/// Writes a whole object to `copy`; `None` if the object is missing.
fn download(bucket: &Bucket, name: &str, mut copy: TempFile) -> Result<Option<TempFile>, UploadError> {
    let mut written = Ok(());
    let read = bucket.store().read(name, None, &mut |chunk| {
        written = copy.file.write_all(chunk);
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    written?;

    match read {
        Ok(()) => Ok(Some(copy)),
        Err(store::StoreError::NotFound(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// One partition's objects.
#[derive(Debug)]
pub struct Prefix {
    bucket: Bucket,
    directory: String,
    /// The manifest that this run saw or wrote last.
    seen: Option<Version>,
}

impl Prefix {
    pub fn new(bucket: &Bucket, directory: &str) -> Self {
        Self { bucket: bucket.clone(), directory: directory.to_owned(), seen: None }
    }

    /// Runs a blocking `request` about the file `name`, and gives it that file's name in the bucket.
    async fn request<T: Send + 'static, E: Into<UploadError> + Send + 'static>(
        &self,
        name: &str,
        request: impl FnOnce(&Bucket, &str) -> Result<T, E> + Send + 'static,
    ) -> Result<T, StoreError> {
        let bucket = self.bucket.clone();
        let object = format!("{}/{name}", self.directory);
        let what = format!("object {object}");

        let outcome = store::blocking(move || request(&bucket, &object)).await;
        outcome.map_err(|error| StoreError::Object { what, source: error.into() })
    }

    pub async fn manifest(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        let (bytes, seen) = self.request(MANIFEST, Bucket::get_versioned).await?.unzip();
        self.seen = seen;
        Ok(bytes)
    }

    /// Writes the manifest if it is what this run saw or wrote last. Returns whether it was. No two runs
    /// write equal manifests, so at most one of them succeeds.
    pub async fn swap(&mut self, manifest: &[u8]) -> Result<bool, StoreError> {
        let seen = self.seen.clone();
        let content = Bytes::copy_from_slice(manifest);
        self.seen =
            self.request(MANIFEST, move |bucket, name| bucket.compare_and_set(name, seen, &content)).await?;
        Ok(self.seen.is_some())
    }

    /// The names of all files that are visible or set aside.
    pub async fn names(&self) -> Result<Vec<String>, StoreError> {
        self.request("", |bucket, prefix| {
            let mut names = Vec::new();
            let listed = bucket.store().list(prefix.trim_end_matches('/'), &mut |object| {
                names
                    .extend(object.name.strip_prefix(prefix).filter(|name| is_data(name)).map(str::to_owned));
            });
            listed.map(|()| names)
        })
        .await
    }

    /// Creates an unlinked local file, which disappears with the process.
    pub fn begin(&self) -> Result<TempFile, StoreError> {
        let directories = staging_directories(std::env::var_os("TMPDIR"));
        let (first, others) = directories.split_first().expect("there is always one");
        others.iter().fold(unnamed_file(first), |begun, other| begun.or_else(|_| unnamed_file(other)))
    }

    /// Uploads a file, which becomes visible when it is whole.
    pub async fn publish(&self, hidden: TempFile, name: &str) -> Result<(), StoreError> {
        self.request(name, move |bucket, name| bucket.upload(name, &hidden.file)).await
    }

    /// Copies a file, if it exists, and removes the original once the copy is stored. The bytes pass through
    /// a local file, which works for any size and needs no other requests than a load does.
    pub async fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let empty = self.begin()?;
        let copy = self.request(from, move |bucket, name| download(bucket, name, empty)).await?;
        let Some(copy) = copy else { return Ok(()) };

        self.publish(copy, to).await?;
        self.remove(from).await
    }

    /// Removes a file, if it exists.
    pub async fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.request(name, |bucket, name| bucket.store().delete(&[name.to_owned()])).await
    }
}
