//! Sends a four-letter word to one server.

use std::time::Duration;

use loggos_dial::Addresses;
use loggos_protocol::address;
use loggos_trust::stream::Stream;
use loggos_trust::{Trust, any_server};
use tokio::io::AsyncReadExt;

use super::security::RegistrySecurity;

const DEADLINE: Duration = Duration::from_secs(2);
/// The most bytes of a response that are read.
const RESPONSE_MAX: u64 = 64 << 10;

/// The response of the server at `address` to `word`; `None` if there is none within `timeout`. It uses TLS
/// if `trust` has credentials.
pub async fn send_four_letter_word(
    address: &str,
    word: &str,
    trust: Option<&Trust>,
    timeout: Duration,
) -> Option<String> {
    let exchange = async {
        // A word only reads figures, and they are needed most while lookups fail.
        let tcp = loggos_dial::dial(address, Addresses::Remembered, timeout).await.ok()?.socket;
        let stream = match trust.and_then(Trust::credentials) {
            Some(own) => Stream::connect(tcp, own.client_config(), any_server()).await.ok()?,
            None => tcp.into(),
        };

        stream.send(word.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.take(RESPONSE_MAX).read_to_string(&mut response).await.ok()?;
        Some(response)
    };
    tokio::time::timeout(timeout, exchange).await.ok().flatten()
}

impl RegistrySecurity {
    /// A server's response; empty if there is none.
    pub(crate) async fn four_letter_word(&self, host: &str, port: u16, word: &str) -> String {
        let address = address::join(host, port);
        send_four_letter_word(&address, word, self.server.as_ref(), DEADLINE).await.unwrap_or_default()
    }
}
