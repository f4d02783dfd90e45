//! The errors that end a mirroring session. Used by `source` and `copier`.

use loggos_client::{ClientError, ConsumerError};

/// Why a session ended.
#[derive(Debug)]
pub enum Ended {
    /// A retriable error.
    Later(ClientError),
    /// A topic was deleted; the next session looks at what is there now.
    Changed(String),
    /// A fatal error.
    Never(String),
}

impl From<ClientError> for Ended {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::RecordTooLarge { .. } => {
                Self::Never(format!("{error}; raise max.message.bytes of the target's topic"))
            }
            error => Self::Later(error),
        }
    }
}

impl From<ConsumerError> for Ended {
    fn from(error: ConsumerError) -> Self {
        match error {
            ConsumerError::Client(error) => error.into(),
            error => Self::Never(format!("the group doesn't take this mirror: {error}")),
        }
    }
}
