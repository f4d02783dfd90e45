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
    pub fn is_data_loss(&self) -> bool {
        self.lost_object().is_some()
    }

    /// The name of the object, if this is a [data loss](Self::is_data_loss).
    pub fn lost_object(&self) -> Option<&str> {
        match self {
            Self::Corrupt(name) | Self::Store(StoreError::NotFound(name) | StoreError::Archived(name)) => {
                Some(name)
            }
            Self::Store(_) => None,
        }
    }
}
