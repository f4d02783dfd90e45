//! Finds closed peer ports and slow DNS lookups before a failover needs them, and shares them with all
//! members.
//!
//! Each server sends a report of its network problems every second, even an empty one, and on both of its
//! connections (channels) to each peer. So a channel between two followers, which is idle otherwise, shows
//! within seconds that it is broken.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_protocol::network::{NetworkProblem, NetworkProblemKind};

use crate::health::EnsembleHealth;
use crate::metrics;
use crate::paxos::ballot::ServerId;
use crate::peer::PeerLinks;
use crate::peer::notice::PeerNotice;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A server counts as up if it was heard within this time. Older network reports are dropped.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
/// A problem is reported once it has lasted this long while the other server was up. This is longer than
/// [`HEARD_WITHIN`], so that a peer's stop or start is not reported as a problem.
const LASTING: Duration = Duration::from_secs(5);
/// The most problems in one report.
const PROBLEMS_MAX: usize = 8;

/// A network problem that exists now, and may not have lasted long enough to be reported.
struct ObservedProblem {
    since: Instant,
    is_reported: bool,
}

#[derive(Default)]
pub(super) struct NetworkReports {
    sent_at: Option<Instant>,
    /// This server's problems, by kind and address.
    observed: BTreeMap<(NetworkProblemKind, String), ObservedProblem>,
    /// The problems in `observed` that have lasted long enough to be reported.
    own: Vec<NetworkProblem>,
    /// The other servers' reports, each with the time of its arrival.
    received: BTreeMap<ServerId, (Instant, Vec<NetworkProblem>)>,
}

impl NetworkReports {
    pub fn is_due(&self) -> bool {
        self.sent_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL)
    }

    /// Looks for closed ports and slow DNS lookups on the `links` to the peers, and sends this server's
    /// report of them to all members. `health` is the leader's view of which members respond, if that is
    /// known.
    pub fn report(&mut self, links: &PeerLinks, health: Option<&EnsembleHealth>) {
        let now = Instant::now();
        self.sent_at = Some(now);
        self.received.retain(|_, (at, _)| now.duration_since(*at) < HEARD_WITHIN);

        // A server that is down is no network problem: its ports are closed, and a stopped container's name
        // no longer resolves.
        let is_up = |server: ServerId| {
            let member = health.and_then(|health| health.member(server.raw()));
            self.received.contains_key(&server)
                || member.is_some_and(|member| Duration::from_millis(member.silent_ms) < HEARD_WITHIN)
        };
        let problems = links.problems(is_up);
        self.observe(problems, now);

        let count = |kind| self.own.iter().filter(|problem| problem.kind == kind).count() as f64;
        metrics::CLOSED_PORTS.set(count(NetworkProblemKind::ClosedPort));
        metrics::SLOW_LOOKUPS.set(count(NetworkProblemKind::SlowLookups));
        links.broadcast_on_both_channels(&PeerNotice::Network { problems: self.own.clone() });
    }

    /// Records the current problems, and logs each problem once, when it has lasted for `LASTING`.
    fn observe(&mut self, problems: Vec<NetworkProblem>, now: Instant) {
        let mut before = std::mem::take(&mut self.observed);
        self.own.clear();

        for problem in problems {
            let key = (problem.kind, problem.address.clone());
            if self.observed.contains_key(&key) {
                // Skip a problem that is listed already. The two connections to a peer may use the same port,
                // and then fail alike.
                continue;
            }

            let mut observed =
                before.remove(&key).unwrap_or(ObservedProblem { since: now, is_reported: false });
            if now.duration_since(observed.since) >= LASTING && self.own.len() < PROBLEMS_MAX {
                if !observed.is_reported {
                    tracing::warn!(
                        peer = problem.target,
                        "this server {problem}; `loggos doctor` has the remedy"
                    );
                }
                observed.is_reported = true;
                self.own.push(problem);
            }
            self.observed.insert(key, observed);
        }
    }

    pub fn on_report(&mut self, from: ServerId, mut problems: Vec<NetworkProblem>) {
        problems.truncate(PROBLEMS_MAX);
        self.received.insert(from, (Instant::now(), problems));
    }

    /// The network problems of all servers, by the id of the reporting server. `own` is this server's id.
    pub fn all(&self, own: ServerId) -> BTreeMap<u16, Vec<NetworkProblem>> {
        let others = self.received.iter().map(|(server, (_, problems))| (*server, problems));
        let reports = others.chain([(own, &self.own)]).filter(|(_, problems)| !problems.is_empty());
        reports.map(|(server, problems)| (server.raw(), problems.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_problem_that_lasts_without_a_break_is_reported() {
        let closed = || NetworkProblem {
            kind: NetworkProblemKind::ClosedPort,
            target: 2,
            address: "b:3888".to_owned(),
            cause: "refused".to_owned(),
        };
        let start = Instant::now();
        let mut reports = NetworkReports::default();
        let mut reported_at = |seconds, problems| {
            reports.observe(problems, start + Duration::from_secs(seconds));
            reports.all(ServerId::new(1)).remove(&1).unwrap_or_default()
        };

        assert!(reported_at(0, vec![closed()]).is_empty());
        assert!(reported_at(4, vec![]).is_empty());
        assert!(reported_at(5, vec![closed()]).is_empty());
        assert_eq!(reported_at(10, vec![closed(), closed()]), [closed()]);
        assert!(reported_at(11, vec![]).is_empty());
    }
}
