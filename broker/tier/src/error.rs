//! Why tiered data can't be read or written.

use crate::store::StoreError;

#[derive(Clone, Debug, thiserror::Error)]
pub enum TierError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("object {0} is corrupt")]
    Corrupt(String),
}

impl TierError {
    /// Whether an object is missing, archived or corrupt, which no retry mends.
    pub const fn is_data_loss(&self) -> bool {
        matches!(self, Self::Corrupt(_) | Self::Store(StoreError::NotFound(_) | StoreError::Archived(_)))
    }
}
