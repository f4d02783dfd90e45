//! Why Kafka's files can't be imported.

use std::path::PathBuf;

use thiserror::Error;

#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ImportError {
    #[error("{} is not empty", path.display())]
    Occupied { path: PathBuf },
}
