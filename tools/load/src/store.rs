//! The interface that a local directory and an object store share.
//!
//! A partition's directory holds its files, each of which appears atomically, and one manifest, which is
//! changed by compare-and-set. Names that begin with `_` are not data: Hadoop, Spark and pyarrow skip them.

use std::path::PathBuf;

use loggos_protocol::ids::TopicPartition;
#[cfg(feature = "cloud")]
use loggos_tier::store::cloud::Bucket;
use tokio::task::block_in_place;

use crate::local;

#[cfg(feature = "cloud")]
use crate::object;
use crate::store_types::{StoreError, TempFile};

/// A partition's directory below the root.
pub fn dir_of(tp: &TopicPartition) -> String {
    format!("{}/partition={}", tp.topic, tp.partition)
}

/// The destination.
#[derive(Clone, Debug)]
pub enum Root {
    Local(PathBuf),
    #[cfg(feature = "cloud")]
    Object(Bucket),
}

impl Root {
    /// Parses a directory's path or a URL.
    pub fn parse(text: &str) -> Result<Self, StoreError> {
        if let Some(path) = text.strip_prefix("file://") {
            return Ok(Self::Local(PathBuf::from(path)));
        }
        if !text.contains("://") {
            return Ok(Self::Local(PathBuf::from(text)));
        }
        #[cfg(feature = "cloud")]
        return Bucket::open(text).map(Self::Object).map_err(StoreError::InvalidUrl);
        #[cfg(not(feature = "cloud"))]
        Err(StoreError::CloudUnsupported(text.to_owned()))
    }

    /// A directory's manifest, without claiming it.
    pub async fn peek(&self, dir: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match self {
            Self::Local(path) => local::read_manifest(&path.join(dir)),
            #[cfg(feature = "cloud")]
            Self::Object(bucket) => object::Prefix::new(bucket, dir).manifest().await,
        }
    }

    /// A directory to write to; `None` while another run on this machine has it.
    pub fn claim(&self, dir: &str) -> Result<Option<Store>, StoreError> {
        match self {
            Self::Local(path) => Ok(local::Directory::claim(path.join(dir))?.map(Store::Local)),
            #[cfg(feature = "cloud")]
            Self::Object(bucket) => Ok(Some(Store::Object(object::Prefix::new(bucket, dir)))),
        }
    }
}

/// One partition's directory.
#[derive(Debug)]
pub enum Store {
    Local(local::Directory),
    /// Objects with a common prefix.
    #[cfg(feature = "cloud")]
    Object(object::Prefix),
}

impl Store {
    pub async fn manifest(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        match self {
            Self::Local(directory) => directory.manifest(),
            #[cfg(feature = "cloud")]
            Self::Object(prefix) => prefix.manifest().await,
        }
    }

    /// Writes the manifest if it is what this run saw or wrote last. Returns whether it was.
    pub async fn swap(&mut self, manifest: &[u8]) -> Result<bool, StoreError> {
        match self {
            Self::Local(directory) => block_in_place(|| directory.swap(manifest)).map(|()| true),
            #[cfg(feature = "cloud")]
            Self::Object(prefix) => prefix.swap(manifest).await,
        }
    }

    /// The names of all files that are visible or set aside, with their directories by time.
    pub async fn names(&self) -> Result<Vec<String>, StoreError> {
        match self {
            Self::Local(directory) => directory.names(),
            #[cfg(feature = "cloud")]
            Self::Object(prefix) => prefix.names().await,
        }
    }

    pub fn begin(&self) -> Result<TempFile, StoreError> {
        match self {
            Self::Local(directory) => directory.begin(),
            #[cfg(feature = "cloud")]
            Self::Object(prefix) => prefix.begin(),
        }
    }

    /// Makes a file visible under `name`, whole and durable.
    pub async fn publish(&self, hidden: TempFile, name: &str) -> Result<(), StoreError> {
        match self {
            Self::Local(directory) => block_in_place(|| directory.publish(&hidden, name)),
            #[cfg(feature = "cloud")]
            Self::Object(prefix) => prefix.publish(hidden, name).await,
        }
    }

    /// Renames a file within its directory, if it exists. A crash leaves it whole under one name or both.
    pub async fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        match self {
            Self::Local(directory) => block_in_place(|| directory.rename(from, to)),
            #[cfg(feature = "cloud")]
            Self::Object(prefix) => prefix.rename(from, to).await,
        }
    }

    pub async fn remove(&self, name: &str) -> Result<(), StoreError> {
        match self {
            Self::Local(directory) => block_in_place(|| directory.remove(name)),
            #[cfg(feature = "cloud")]
            Self::Object(prefix) => prefix.remove(name).await,
        }
    }
}
