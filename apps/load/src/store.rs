//! Where files go: what a local directory and an object store have in common. Called by `drain`.
//!
//! A partition's place holds its files, each of which appears whole or not at all, and one manifest, which is changed
//! by compare-and-set. Names that begin with `_` are no data: Hadoop, Spark and pyarrow leave them out.

use std::path::PathBuf;

use loggos_protocol::ids::TopicPartition;

use crate::local;

#[cfg(feature = "cloud")]
use crate::object;
use crate::store_types::{StoreError, TempFile, blocking};

/// A partition's folder below the root.
pub fn folder_of(place: &TopicPartition) -> String {
    format!("{}/partition={}", place.topic, place.partition)
}

/// The destination.
#[derive(Clone, Debug)]
pub enum Root {
    /// A directory.
    Local(PathBuf),
    /// A bucket, and a prefix in it.
    #[cfg(feature = "cloud")]
    Object(object::Bucket),
}

impl Root {
    /// Reads a directory's path or a URL; the error is a sentence.
    pub fn parse(text: &str) -> Result<Self, StoreError> {
        if let Some(path) = text.strip_prefix("file://") {
            return Ok(Self::Local(PathBuf::from(path)));
        }
        if !text.contains("://") {
            return Ok(Self::Local(PathBuf::from(text)));
        }
        #[cfg(feature = "cloud")]
        return object::Bucket::open(text).map(Self::Object);
        #[cfg(not(feature = "cloud"))]
        Err(StoreError::CloudUnsupported(text.to_owned()))
    }

    /// A folder's manifest, whoever it belongs to.
    pub async fn peek(&self, folder: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match self {
            Self::Local(path) => local::read_manifest(&path.join(folder)),
            #[cfg(feature = "cloud")]
            Self::Object(bucket) => bucket.place(folder).manifest().await,
        }
    }

    /// A folder to write to; `None` while another run on this machine has it.
    pub fn claim(&self, folder: &str) -> Result<Option<Store>, StoreError> {
        match self {
            Self::Local(path) => Ok(local::Directory::claim(path.join(folder))?.map(Store::Local)),
            #[cfg(feature = "cloud")]
            Self::Object(bucket) => Ok(Some(Store::Object(bucket.place(folder)))),
        }
    }
}

/// One partition's place.
#[derive(Debug)]
pub enum Store {
    /// A directory.
    Local(local::Directory),
    /// Objects with a common prefix.
    #[cfg(feature = "cloud")]
    Object(object::Place),
}

impl Store {
    /// The manifest, if there is one.
    pub async fn manifest(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        match self {
            Self::Local(directory) => directory.manifest(),
            #[cfg(feature = "cloud")]
            Self::Object(place) => place.manifest().await,
        }
    }

    /// Writes the manifest if it is what this run saw or wrote last; whether it was.
    pub async fn swap(&mut self, manifest: &[u8]) -> Result<bool, StoreError> {
        match self {
            Self::Local(directory) => blocking(|| directory.swap(manifest)).map(|()| true),
            #[cfg(feature = "cloud")]
            Self::Object(place) => place.swap(manifest).await,
        }
    }

    /// The names of all visible files, with their folders by time.
    pub async fn names(&self) -> Result<Vec<String>, StoreError> {
        match self {
            Self::Local(directory) => directory.names(),
            #[cfg(feature = "cloud")]
            Self::Object(place) => place.names().await,
        }
    }

    /// Begins a file that nobody sees.
    pub fn begin(&self) -> Result<TempFile, StoreError> {
        match self {
            Self::Local(directory) => directory.begin(),
            #[cfg(feature = "cloud")]
            Self::Object(place) => place.begin(),
        }
    }

    /// Makes a file visible under `name`, whole and durable.
    pub async fn publish(&self, hidden: TempFile, name: &str) -> Result<(), StoreError> {
        match self {
            Self::Local(directory) => blocking(|| directory.publish(&hidden, name)),
            #[cfg(feature = "cloud")]
            Self::Object(place) => place.publish(hidden, name).await,
        }
    }

    /// Removes a visible file.
    pub async fn remove(&self, name: &str) -> Result<(), StoreError> {
        match self {
            Self::Local(directory) => blocking(|| directory.remove(name)),
            #[cfg(feature = "cloud")]
            Self::Object(place) => place.remove(name).await,
        }
    }
}
