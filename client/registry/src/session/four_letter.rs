//! Asks one server a four-letter word.

use std::time::Duration;

use loggos_trust::stream::Stream;
use loggos_trust::{Trust, any_server};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::security::RegistrySecurity;

/// How long a server may take to answer.
const DEADLINE: Duration = Duration::from_secs(2);
/// Bytes of its answer that are read.
const ANSWER_MAX: u64 = 64 << 10;

impl RegistrySecurity {
    /// A server's answer; empty if there is none.
    pub(crate) async fn four_letter_word(&self, host: &str, port: u16, word: &str) -> String {
        let asking = async {
            let tcp = TcpStream::connect((host, port)).await.ok()?;
            let stream = match self.server.as_ref().and_then(Trust::credentials) {
                Some(own) => Stream::connect(tcp, own.client_config(), any_server()).await.ok()?,
                None => tcp.into(),
            };
            stream.send(word.as_bytes()).await.ok()?;
            let mut answer = String::new();
            stream.take(ANSWER_MAX).read_to_string(&mut answer).await.ok()?;
            Some(answer)
        };
        tokio::time::timeout(DEADLINE, asking).await.ok().flatten().unwrap_or_default()
    }
}
