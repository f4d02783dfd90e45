//! Counters of requests and packets, and the clients' part of the four-letter words.

use std::time::{Duration, Instant};

use super::ZkClientConnections;
use super::client::ZkClientConnection;
use crate::metrics;
use crate::wire::four_letter::{self, BufferStats, FourLetterReport, FourLetterWord, LastOperation};

/// Counters since the start or the last `srst`.
#[derive(Default)]
pub(super) struct ServerStats {
    latency_least: Duration,
    latency_most: Duration,
    latency_sum: Duration,
    responses: u64,
    /// Packets received and sent, to be added to the counts of the connected clients. `srst` stores the
    /// negated sum of the clients' counts here, hence the wrapping arithmetic.
    packets: (u64, u64),
    pub auth_failures: u64,
    replies: BufferStats,
    metrics: metrics::ZkRequestMetrics,
}

impl ServerStats {
    /// Adds a client's packet counts to the totals, before the client is dropped or its counts are reset.
    pub fn keep_packets(&mut self, client: &ZkClientConnection) {
        self.packets.0 = self.packets.0.wrapping_add(client.received);
        self.packets.1 = self.packets.1.wrapping_add(client.sent);
    }

    /// Counts a response of `bytes` to a request that arrived at `at`.
    pub fn record(&mut self, write: bool, at: Instant, bytes: usize) {
        self.replies.note(bytes);
        let took = at.elapsed();
        self.latency_least = if self.responses == 0 { took } else { self.latency_least.min(took) };
        self.latency_most = self.latency_most.max(took);
        self.latency_sum += took;
        self.responses += 1;
        self.metrics.record(write, took);
    }

    fn mean(&self) -> Duration {
        let count = u32::try_from(self.responses).unwrap_or(u32::MAX);
        self.latency_sum.checked_div(count).unwrap_or_default()
    }
}

impl ZkClientConnections {
    /// Performs the reset that `word` requests, and returns a report with the figures of clients and watches.
    pub fn report(&mut self, word: FourLetterWord) -> FourLetterReport {
        match word {
            FourLetterWord::Srst => {
                self.statistics = ServerStats::default();
                let (received, sent) = self.packets();
                self.statistics.packets = (received.wrapping_neg(), sent.wrapping_neg());
            }
            FourLetterWord::Crst => {
                for client in self.connections.values_mut() {
                    self.statistics.keep_packets(client);
                    client.received = 0;
                    client.sent = 0;
                    client.last = LastOperation::default();
                }
            }
            _ => {}
        }

        let statistics = &self.statistics;
        let (received, sent) = self.packets();
        let mut report = FourLetterReport {
            latency: (statistics.latency_least, statistics.mean(), statistics.latency_most),
            received,
            sent,
            outstanding: self.connections.values().map(|client| client.outbox.outstanding()).sum(),
            connections: self.count(),
            watches: self.watches.count(),
            watching_connections: self.watches.connection_count(),
            auth_failures: statistics.auth_failures,
            replies: statistics.replies,
            ..FourLetterReport::default()
        };

        match word {
            FourLetterWord::Stat | FourLetterWord::Cons => report.clients = self.client_reports(),
            FourLetterWord::Wchs => report.watched_paths = self.watches.path_count(),
            _ => {}
        }
        report
    }

    /// The total numbers of packets received from clients and sent to them, in this order.
    fn packets(&self) -> (u64, u64) {
        self.connections.values().fold(self.statistics.packets, |(received, sent), client| {
            (received.wrapping_add(client.received), sent.wrapping_add(client.sent))
        })
    }

    fn client_reports(&self) -> Vec<four_letter::ConnectionReport> {
        let report = |client: &ZkClientConnection| four_letter::ConnectionReport {
            peer: client.peer,
            queued: client.outbox.outstanding(),
            received: client.received,
            sent: client.sent,
            session: client.session.raw(),
            timeout: client.timeout,
            since_ms: client.connected_at.raw(),
            last: client.last,
        };
        self.connections.values().map(report).collect()
    }
}
