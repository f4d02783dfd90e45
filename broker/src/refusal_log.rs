//! Logs refused clients at the default level: one line with the client, the reason and the remedy. Repeats
//! are logged once a minute, with the number of suppressed lines. Called by `server` and the api.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use loggos_protocol::kafka::ErrorCode;
use parking_lot::Mutex;

loggos_metrics::declare! {
    REQUESTS_REFUSED_TOTAL: Counter(Count) = "loggos_requests_refused_total",
        "Requests that a limit or a setting refused, by error code; the log names the clients";
    CONNECTIONS_REFUSED_TOTAL: Counter(Count) = "loggos_connections_refused_total",
        "Kafka clients that were refused, by reason; the log names them";
}

/// One line for each kind and address in so long.
const QUIET: Duration = Duration::from_secs(60);
/// Lines of all kinds and addresses in that time.
const LINES_MAX: usize = 60;
/// Addresses that are remembered, each with its kind.
const ADDRESSES_MAX: usize = 1024;
/// Characters of a client's own name that are shown.
const NAME_MAX: usize = 100;

/// Why a client is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Its TLS handshake failed, or the listener has no TLS.
    Tls,
    /// It speaks without TLS where that is required.
    Plaintext,
    /// It and the listener disagree on SASL or its mechanism.
    Sasl,
    /// Its password, token or certificate is not accepted.
    Login,
    /// What it was accepted by no longer holds.
    Revoked,
    /// It speaks another protocol.
    Protocol,
    /// Its request is too large.
    Size,
    /// It asks in a version that isn't served.
    Version,
    /// Its request can't be decoded, or isn't served.
    Request,
    /// The connection limit is reached.
    Limit,
    /// Its request was answered with this error code; the connection stays.
    Answer(i16),
}

impl Kind {
    /// As metrics have it.
    fn name(self) -> &'static str {
        match self {
            Self::Tls => "tls",
            Self::Plaintext => "plaintext",
            Self::Sasl => "sasl",
            Self::Login => "login",
            Self::Revoked => "revoked",
            Self::Protocol => "protocol",
            Self::Size => "size",
            Self::Version => "version",
            Self::Request => "request",
            Self::Limit => "limit",
            Self::Answer(code) => ErrorCode::new(code).name().unwrap_or("unknown"),
        }
    }
}

/// A reason, and what would help.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// The kind of refusal.
    pub kind: Kind,
    /// The cause and the remedy.
    pub text: String,
}

impl Reason {
    /// The two halves of the sentence.
    pub fn new(kind: Kind, what: impl std::fmt::Display, remedy: impl std::fmt::Display) -> Self {
        Self { kind, text: format!("{what}: {remedy}") }
    }
}

/// Bounds the lines that clients can cause in the log.
#[derive(Debug, Default)]
pub struct LineBudget {
    /// Since when lines are counted.
    began: Option<Instant>,
    spent: usize,
}

impl LineBudget {
    /// Counts a line, if one more may be written now.
    pub fn take(&mut self, now: Instant) -> bool {
        if self.began.is_none_or(|began| now.saturating_duration_since(began) >= QUIET) {
            *self = Self { began: Some(now), spent: 0 };
        }
        self.spent += 1;
        self.spent <= LINES_MAX
    }
}

/// The logged and the suppressed refusals.
#[derive(Debug, Default)]
struct RateLimiter {
    told: BTreeMap<(Kind, IpAddr), Told>,
    lines: LineBudget,
    /// Of addresses for which there was no room.
    others: u64,
}

#[derive(Debug)]
struct Told {
    at: Instant,
    left_out: u64,
}

/// A count of suppressed lines by kind and client; `None` stands for many addresses.
type LeftOut = (Option<(Kind, IpAddr)>, u64);

impl RateLimiter {
    /// How many like it were left out before, if it is to be said now.
    fn note(&mut self, now: Instant, kind: Kind, from: IpAddr) -> Option<u64> {
        if let Some(known) = self.told.get_mut(&(kind, from)) {
            if now.saturating_duration_since(known.at) < QUIET || !self.lines.take(now) {
                known.left_out += 1;
                return None;
            }
        } else if self.told.len() >= ADDRESSES_MAX || !self.lines.take(now) {
            self.others += 1;
            return None;
        }
        let before = self.told.insert((kind, from), Told { at: now, left_out: 0 });
        Some(before.map_or(0, |before| before.left_out))
    }

    /// Takes the suppressed counts that no later line would report, and forgets quiet clients.
    fn sweep(&mut self, now: Instant) -> Vec<LeftOut> {
        let mut due = Vec::new();
        self.told.retain(|key, told| {
            let stays = now.saturating_duration_since(told.at) < QUIET;
            if !stays && told.left_out > 0 {
                due.push((Some(*key), told.left_out));
            }
            stays
        });
        // Nor may this be more than a page.
        self.others += due.iter().skip(LINES_MAX).map(|(_, count)| count).sum::<u64>();
        due.truncate(LINES_MAX);
        let others = std::mem::take(&mut self.others);
        due.extend((others > 0).then_some((None, others)));
        due
    }
}

static LIMITER: Mutex<RateLimiter> =
    Mutex::new(RateLimiter { told: BTreeMap::new(), lines: LineBudget { began: None, spent: 0 }, others: 0 });

/// Says why a client is refused, unless that was said a moment ago. `name` is what it calls itself.
pub fn tell(client: SocketAddr, name: Option<&str>, reason: &Reason) {
    let family = match reason.kind {
        Kind::Answer(_) => &REQUESTS_REFUSED_TOTAL,
        _ => &CONNECTIONS_REFUSED_TOTAL,
    };
    family.with([("reason", reason.kind.name())]).increment(1);
    let Some(left_out) = LIMITER.lock().note(Instant::now(), reason.kind, client.ip()) else { return };
    let name = name.map(|name| name.chars().take(NAME_MAX).collect::<String>());
    let client_id = name.as_ref().map(tracing::field::debug);
    let left_out = (left_out > 0).then_some(left_out);
    tracing::warn!(%client, client_id, left_out, "refused a client: {}", reason.text);
}

/// Says from time to time what was left out. Never ends by itself.
pub async fn keep_count() {
    loop {
        tokio::time::sleep(QUIET).await;
        let due = LIMITER.lock().sweep(Instant::now());
        for (whom, left_out) in due {
            match whom {
                Some((kind, client)) => {
                    tracing::warn!(%client, left_out, "refused a client again and again: {}", kind.name());
                }
                None => tracing::warn!(left_out, "refused more clients; their log lines were suppressed"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u32) -> IpAddr {
        std::net::Ipv4Addr::from(0x7f00_0000 + last).into()
    }

    #[test]
    fn one_line_a_minute_for_each_kind_and_address_with_what_was_left_out() {
        let (mut limiter, start) = (RateLimiter::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(limiter.note(start, Kind::Tls, address(1)), Some(0));
        assert_eq!(limiter.note(after(1), Kind::Tls, address(1)), None);
        assert_eq!(limiter.note(after(59), Kind::Tls, address(1)), None);
        assert_eq!(limiter.note(after(59), Kind::Sasl, address(1)), Some(0), "another reason");
        assert_eq!(limiter.note(after(59), Kind::Tls, address(2)), Some(0), "another address");
        assert_eq!(limiter.note(after(60), Kind::Tls, address(1)), Some(2));
        assert_eq!(limiter.note(after(61), Kind::Tls, address(1)), None);
        assert_eq!(limiter.sweep(after(62)), [], "it will be told with the next one");
        assert_eq!(limiter.sweep(after(200)), [(Some((Kind::Tls, address(1))), 1)]);
        assert!(limiter.told.is_empty());
    }

    #[test]
    fn a_crowd_costs_a_page_and_no_more_memory_than_that() {
        let (mut limiter, start) = (RateLimiter::default(), Instant::now());
        let crowd = 5000;
        let said = (0..crowd).filter(|n| limiter.note(start, Kind::Protocol, address(*n)).is_some()).count();
        assert_eq!(said, LINES_MAX);
        assert_eq!(limiter.sweep(start), [(None, u64::from(crowd) - LINES_MAX as u64)]);
        for minute in 1..100 {
            let now = start + QUIET * minute;
            for n in 0..100 {
                limiter.note(now, Kind::Protocol, address(minute * 100 + n));
            }
            assert!(limiter.told.len() <= ADDRESSES_MAX);
        }
    }
}
