//! Logs why clients are rejected, at a level that is visible by default: one line with the client, the reason
//! and the remedy. Repeats are logged once a minute, with the number of suppressed lines.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use loggos_limits::LogLimiter;
use loggos_protocol::kafka::ErrorCode;
use parking_lot::Mutex;

use crate::client_text;

loggos_metrics::declare! {
    REQUESTS_REFUSED_TOTAL: Counter(Count) = "loggos_requests_refused_total",
        "Requests that a limit or a setting refused, by error code; the log names the clients";
    CONNECTIONS_REFUSED_TOTAL: Counter(Count) = "loggos_connections_refused_total",
        "Kafka clients that were refused, by reason; the log names them";
}

/// The least time between two log lines about the same kind of rejection and client address.
const PAUSE: Duration = Duration::from_secs(60);
/// The most log lines per minute, over all kinds and addresses.
const LINES_MAX: usize = 60;
/// The most pairs of client address and kind that are remembered.
const ADDRESSES_MAX: usize = 1024;
/// The most characters of a client id that are logged.
const CLIENT_ID_MAX: usize = 100;

/// The category of a client's rejection, which labels the metrics and groups repeated log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RejectionKind {
    /// The client's TLS handshake failed, or the listener has no TLS.
    Tls,
    /// The client closed its connection during the TLS handshake. Some clients do so if they don't trust the
    /// server, but healthy clients do too, so this is not logged as a warning.
    HungUp,
    /// The client speaks without TLS where that is required.
    Plaintext,
    /// The client and the listener disagree on SASL or its mechanism.
    Sasl,
    /// The client's password, token or certificate is not accepted.
    Login,
    /// The client's credential is no longer valid.
    Revoked,
    /// The client speaks another protocol.
    Protocol,
    /// The client's request is too large.
    Size,
    /// The client's request has an unsupported version.
    Version,
    /// The client's request can't be decoded, or isn't served.
    Request,
    /// The connection limit is reached.
    Limit,
    /// The client's request failed with this error code; the connection stays open.
    ErrorCode(i16),
}

impl RejectionKind {
    /// The value of the metrics' `reason` label.
    fn name(self) -> &'static str {
        match self {
            Self::Tls | Self::HungUp => "tls",
            Self::Plaintext => "plaintext",
            Self::Sasl => "sasl",
            Self::Login => "login",
            Self::Revoked => "revoked",
            Self::Protocol => "protocol",
            Self::Size => "size",
            Self::Version => "version",
            Self::Request => "request",
            Self::Limit => "limit",
            Self::ErrorCode(code) => ErrorCode::new(code).name().unwrap_or("unknown"),
        }
    }
}

/// Why a client is rejected, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRejection {
    pub kind: RejectionKind,
    pub text: String,
}

impl ClientRejection {
    pub fn new(kind: RejectionKind, what: impl std::fmt::Display, remedy: impl std::fmt::Display) -> Self {
        Self { kind, text: format!("{what}: {remedy}") }
    }
}

static LIMITER: LazyLock<Mutex<LogLimiter<(RejectionKind, IpAddr)>>> =
    LazyLock::new(|| Mutex::new(LogLimiter::new(LINES_MAX, ADDRESSES_MAX, PAUSE)));

/// Counts a rejection, and logs it unless the same kind from the same address was logged in the last minute.
pub fn report(client: SocketAddr, client_id: Option<&str>, reason: &ClientRejection) {
    let family = match reason.kind {
        RejectionKind::ErrorCode(_) => &REQUESTS_REFUSED_TOTAL,
        _ => &CONNECTIONS_REFUSED_TOTAL,
    };
    family.with([("reason", reason.kind.name())]).increment(1);

    let Some(suppressed) = LIMITER.lock().admit((reason.kind, client.ip()), Instant::now()) else { return };
    let client_id = client_id.map(|id| client_text::truncate(id, CLIENT_ID_MAX));
    let client_id = client_id.as_ref().map(tracing::field::debug);
    let left_out = (suppressed.same_key > 0).then_some(suppressed.same_key);
    if reason.kind == RejectionKind::HungUp {
        tracing::info!(%client, client_id, left_out, "refused a client: {}", reason.text);
    } else {
        tracing::warn!(%client, client_id, left_out, "refused a client: {}", reason.text);
    }
}

/// Logs once a minute how many lines were suppressed. Never returns.
pub async fn report_suppressed() {
    loop {
        tokio::time::sleep(PAUSE).await;
        let due = LIMITER.lock().sweep(Instant::now());
        for (key, left_out) in due {
            match key {
                Some((RejectionKind::HungUp, client)) => {
                    tracing::info!(%client, left_out, "a client gave up further TLS handshakes");
                }
                Some((kind, client)) => {
                    tracing::warn!(%client, left_out, "refused a client again and again: {}", kind.name());
                }
                None => tracing::warn!(left_out, "refused more clients; their log lines were suppressed"),
            }
        }
    }
}
