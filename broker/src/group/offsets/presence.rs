//! Whether a client still waits for its answer. One that lost patience closes its connection, and what it asked for may
//! lie in a socket for seconds more, while the client goes on elsewhere. Made by the server's connections, asked by
//! `offsets`.

use std::time::Duration;

use tokio::sync::watch;

/// How long the end of a connection may take to come after its last request: a round trip of a distant client.
const LAST_WORD: Duration = Duration::from_millis(100);

/// The client behind a request.
#[derive(Clone, Debug)]
pub struct Presence(watch::Receiver<bool>);

impl Presence {
    /// Present until `gone` says otherwise.
    pub fn until(gone: &watch::Sender<bool>) -> Self {
        Self(gone.subscribe())
    }

    /// Whether it is there, and still is when the end of its connection would have come.
    pub(crate) async fn is_lasting(&mut self) -> bool {
        tokio::time::timeout(LAST_WORD, self.0.wait_for(|gone| *gone)).await.is_err()
    }
}
