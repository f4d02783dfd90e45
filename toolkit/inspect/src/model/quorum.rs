//! The voters of the ensemble, and the findings about those that the quorum can't count on, and about a zone
//! that it can't do without.

use std::collections::BTreeSet;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::network::NetworkProblem;
use serde::Serialize;

use super::finding::{Finding, Part, Severity};
use super::host_name::on_host;
use super::humanize::{bytes, count, duration};
use super::kind::Kind;

/// A voter that is silent or behind for less may only be restarting.
const OUT_OF_SYNC_MS: i64 = 5000;
/// With fewer zones, or fewer voters, one zone always has half of the votes or more.
const ZONES_MIN: usize = 3;
/// Fewer voters survive no failure, so no voter retires and leaves fewer.
const SAFE_VOTERS_MIN: usize = 3;

/// A larger share of a server's memory for the registry is a warning. Writing a snapshot of it takes as much
/// again, and the broker needs the rest.
const REGISTRY_PERCENT_MAX: u64 = 25;

/// The sentence that follows each remedy in which a server starts on an empty data directory.
pub fn secret_for_new_server(is_witness: bool) -> String {
    let show = if is_witness { "loggos secret show --witness" } else { "loggos secret show" };
    format!(
        "In a secured cluster, also give it `--secure --secret FILE`: save the output of `{show}` on a running \
         server as FILE, and let the new server's user read it."
    )
}

/// The servers of the ensemble.
#[derive(Clone, Debug, Default)]
pub struct Quorum {
    pub voters: Vec<Voter>,
    pub spares: Vec<Voter>,
    /// The entries of any member's `--servers` that belong to another ensemble.
    pub in_other_ensembles: BTreeSet<String>,
    /// The entries that have not joined.
    pub not_joined: BTreeSet<String>,
}

/// A voter, or a spare that may become one, as the ensemble's leader sees it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Voter {
    pub server: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The address that `--join` takes.
    #[serde(skip)]
    pub peer: Option<String>,
    /// The broker that runs in the same process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker: Option<BrokerId>,
    /// Whether it is a ZooKeeper, which Loggos' commands can't change.
    #[serde(skip)]
    pub is_zookeeper: bool,
    /// Whether it serves no clients, and so has no broker beside it.
    #[serde(skip)]
    pub is_witness: bool,
    /// The closed ports and slow lookups that it reports.
    #[serde(skip)]
    pub network_problems: Vec<NetworkProblem>,
    /// The bytes that the registry takes in its memory, and the bytes of that memory.
    #[serde(skip)]
    pub memory: Option<(u64, u64)>,
    /// `None` if it is a zone of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// For how long it has not responded.
    pub silent_ms: Option<i64>,
    /// For how long it has not been caught up.
    pub behind_ms: Option<i64>,
}

impl Voter {
    pub fn is_in_sync(&self) -> bool {
        self.problem().is_none()
    }

    fn problem(&self) -> Option<String> {
        let name = on_host(self.server, self.host.as_deref());
        // ZooKeeper's leader reports no times, so a server has one only if it has just responded.
        if self.is_zookeeper {
            return self.silent_ms.is_none().then(|| format!("ZooKeeper server {name} doesn't respond."));
        }

        let (state, ms) = match (self.silent_ms, self.behind_ms) {
            (Some(ms @ OUT_OF_SYNC_MS..), _) => ("silent", ms),
            (_, Some(ms @ OUT_OF_SYNC_MS..)) => ("behind", ms),
            _ => return None,
        };
        Some(format!("Coordination server {name} has been {state} for {}.", duration(ms)))
    }
}

impl Quorum {
    pub fn findings(&self) -> Vec<Finding> {
        let of_voters = self.voters.iter().filter_map(|voter| self.voter_finding(voter));
        of_voters.chain(self.zone_finding()).chain(self.memory_finding()).collect()
    }

    /// The finding about the server with the least memory, since all hold the whole registry.
    fn memory_finding(&self) -> Option<Finding> {
        let measured = self.servers().filter_map(|server| Some((server, server.memory?)));
        let (server, (used, limit)) = measured.min_by_key(|(_, (_, limit))| *limit)?;
        if used.saturating_mul(100) <= limit.saturating_mul(REGISTRY_PERCENT_MAX) {
            return None;
        }

        let message = format!(
            "The registry's nodes take {} of the {} of memory of coordination server {}. A server needs over twice \
             their size, and without that it fails at each start.",
            bytes(used as f64),
            bytes(limit as f64),
            on_host(server.server, server.host.as_deref())
        );
        let remedy = "Give the servers more memory. Or find what has grown with `loggos registry ls /`, stop the \
                      client that creates those nodes, and remove them; below /consumers, delete unused groups.";
        Some(Finding::new(Severity::Warning, Kind::RegistryMemory, message, remedy))
    }

    pub fn servers(&self) -> impl Iterator<Item = &Voter> {
        self.voters.iter().chain(&self.spares)
    }

    /// The server in whose process `broker` runs.
    pub fn server_of(&self, broker: BrokerId) -> Option<&Voter> {
        self.servers().find(|server| server.broker == Some(broker))
    }

    /// The address at which a new server can join: that of the voter that has responded last.
    pub fn live_peer(&self) -> Option<&str> {
        let heard = self.voters.iter().filter_map(|voter| Some((voter.silent_ms?, voter.peer.as_deref()?)));
        heard.min().map(|(_, peer)| peer)
    }

    /// Whether `loggos broker retire` can take `server` out of the ensemble.
    pub fn can_spare(&self, server: &Voter) -> bool {
        let votes = self.voters.iter().any(|voter| voter.server == server.server);
        !votes || self.spares.iter().any(Voter::is_in_sync) || self.voters.len() > SAFE_VOTERS_MIN
    }

    /// The finding about a voter that is silent or behind.
    fn voter_finding(&self, voter: &Voter) -> Option<Finding> {
        let problem = voter.problem()?;
        let in_sync = count(self.voters.iter().filter(|other| other.is_in_sync()).count(), "voter");
        let needed = self.voters.len() / 2 + 1;
        let message = format!("{problem} The quorum has {in_sync} in sync, and needs {needed}.");

        let remedy = if voter.is_zookeeper {
            "Start that ZooKeeper, or restore the brokers' network to it.".to_owned()
        } else {
            let join = self.live_peer().unwrap_or("HOST");
            format!(
                "Start it, or restore its network. If it is gone for good, replace it: start a machine with its \
                 name, its options and an empty data directory, and add `--join {join}` unless it has --servers \
                 or --join. {} Before you stop another server, run `loggos health --can-stop` there.",
                secret_for_new_server(voter.is_witness)
            )
        };
        let of_broker = voter.broker.into_iter().flat_map(|id| [Part::Broker(id), Part::LinkEnd(id)]);
        let parts = of_broker.chain([Part::Vote(voter.server)]);
        Some(Finding::new(Severity::Warning, Kind::VoterOutOfSync, message, &remedy).due_to(parts))
    }

    /// The voters in the zone of `server`.
    fn voters_beside(&self, server: &Voter) -> Vec<&Voter> {
        self.voters.iter().filter(|voter| voter.zone.is_some() && voter.zone == server.zone).collect()
    }

    /// The finding about a zone with the majority of the votes, if there are enough zones to avoid that.
    fn zone_finding(&self) -> Option<Finding> {
        let named: BTreeSet<&str> = self.servers().filter_map(|server| server.zone.as_deref()).collect();
        if named.len() + self.servers().filter(|server| server.zone.is_none()).count() < ZONES_MIN {
            return None;
        }

        let mut zones = self.voters.iter().map(|voter| self.voters_beside(voter));
        let crowded = zones.find(|zone| 2 * zone.len() > self.voters.len())?;
        let message = format!(
            "Zone {} has {} of the coordinator's {}, so its loss would stop the cluster.",
            crowded.first()?.zone.as_deref()?,
            crowded.len(),
            count(self.voters.len(), "vote"),
        );
        let remedy = self.next_step(&crowded)?;
        Some(Finding::new(Severity::Warning, Kind::ZoneHasMajority, message, &remedy))
    }

    /// The command that lessens the share of the `crowded` zone's voters, and gives no other zone a majority.
    fn next_step(&self, crowded: &[&Voter]) -> Option<String> {
        let votes = self.voters.len();
        let newest_first = || crowded.iter().rev().map(|voter| voter.server.to_string());

        // The best spare of each zone that has room for a vote.
        let mut spares: Vec<&Voter> = self.spares.iter().collect();
        spares.retain(|spare| 2 * (self.voters_beside(spare).len() + 1) < votes.max(ZONES_MIN));
        spares.sort_by_key(|spare| (spare.problem().is_some(), self.voters_beside(spare).len()));
        let mut zones = BTreeSet::new();
        spares.retain(|spare| spare.zone.as_ref().is_none_or(|zone| zones.insert(zone.clone())));

        if votes < ZONES_MIN {
            let added: Vec<String> =
                spares.iter().take(ZONES_MIN - votes).map(|spare| spare.server.to_string()).collect();
            return Some(format!("Give other zones a vote: `loggos coordinator add {}`.", added.join(" ")));
        }

        let command = match spares.first() {
            Some(spare) => format!("replace {} {}", newest_first().next()?, spare.server),
            None => {
                // An odd number of voters must remain.
                let removed: Vec<String> = newest_first().take(1 + votes % 2).collect();
                format!("remove {}", removed.join(" "))
            }
        };
        Some(format!(
            "Take votes from that zone, and restart the servers that lose theirs: `loggos coordinator {command}`."
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_voter_that_is_known_to_be_out_of_sync_for_long_is_a_finding() {
        let message = |silent_ms, behind_ms| {
            let voters = vec![Voter { server: 3, silent_ms, behind_ms, ..Voter::default() }];
            Quorum { voters, ..Quorum::default() }.findings().pop().map(|finding| finding.message)
        };
        assert_eq!(message(None, None), None);
        assert_eq!(message(Some(900), Some(900)), None);
        assert!(message(Some(9000), Some(9000)).unwrap().contains("server 3 has been silent"));
        assert!(message(Some(20), Some(9000)).unwrap().contains("server 3 has been behind"));
    }

    #[test]
    fn a_zookeeper_that_does_not_respond_gets_no_remedy_of_loggos() {
        let server = |server, silent_ms| Voter {
            server,
            host: Some(format!("zk{server}")),
            is_zookeeper: true,
            silent_ms,
            ..Voter::default()
        };
        let voters = vec![server(1, Some(0)), server(2, None), server(3, Some(0))];

        let findings = Quorum { voters, ..Quorum::default() }.findings();
        assert_eq!(findings.len(), 1);
        assert!(findings[0].message.starts_with("ZooKeeper server 2 on zk2 doesn't respond"), "{findings:?}");
        assert!(!findings[0].remedy.contains("loggos"), "{findings:?}");
    }

    #[test]
    fn a_zone_with_the_majority_is_named_where_three_zones_have_servers() {
        let finding = |voting: &str, spare: &str| {
            let servers = (1..).zip(voting.chars().chain(spare.chars())).map(|(server, zone)| Voter {
                server,
                zone: (zone != '-').then(|| zone.to_string()),
                ..Voter::default()
            });
            let mut voters: Vec<Voter> = servers.collect();
            let spares = voters.split_off(voting.len());
            Quorum { voters, spares, ..Quorum::default() }.findings().pop()
        };

        for (voting, spare) in [("abc", "aa"), ("aab", "b"), ("aabbc", ""), ("---", "-"), ("-", "--")] {
            assert!(finding(voting, spare).is_none(), "{voting} {spare}");
        }
        assert!(
            finding("abcaa", "").unwrap().message.starts_with("Zone a has 3 of the coordinator's 5 votes")
        );

        for (voting, spare, command) in [
            ("abcaa", "a", "remove 5 4"),
            ("aaabb", "bc", "replace 3 7"),
            ("aab", "-", "replace 2 4"),
            ("a", "abbc", "add 3 5"),
        ] {
            assert!(
                finding(voting, spare).unwrap().remedy.ends_with(&format!("{command}`.")),
                "{voting} {spare}"
            );
        }
    }
}
