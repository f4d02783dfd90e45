//! The voters of the ensemble, and the findings about those that the quorum can't count on, and about a zone
//! that it can't do without.

use std::collections::BTreeSet;

use serde::Serialize;

use super::finding::{Finding, Severity};
use super::humanize::{count, duration};

/// A voter that is silent or behind for less may only be restarting.
const OUT_OF_SYNC_MS: i64 = 5000;
/// With fewer zones, or fewer voters, one zone always has half of the votes or more.
const ZONES_MIN: usize = 3;

/// The servers of the ensemble.
#[derive(Clone, Debug)]
pub struct Quorum {
    pub voters: Vec<Voter>,
    pub spares: Vec<Voter>,
}

/// A voter, or a spare that may become one, as the ensemble's leader sees it.
#[derive(Clone, Debug, Serialize)]
pub struct Voter {
    pub server: i32,
    /// `None` if it is a zone of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// For how long it has not responded.
    pub silent_ms: Option<i64>,
    /// For how long it has not been caught up.
    pub behind_ms: Option<i64>,
}

impl Voter {
    fn problem(&self) -> Option<String> {
        let (state, ms) = match (self.silent_ms, self.behind_ms) {
            (Some(ms @ OUT_OF_SYNC_MS..), _) => ("silent", ms),
            (_, Some(ms @ OUT_OF_SYNC_MS..)) => ("behind", ms),
            _ => return None,
        };
        Some(format!("Coordination server {} has been {state} for {}.", self.server, duration(ms)))
    }
}

impl Quorum {
    pub fn findings(&self) -> Vec<Finding> {
        voter_finding(&self.voters).into_iter().chain(self.zone_finding()).collect()
    }

    /// The voters in the zone of `server`.
    fn voters_beside(&self, server: &Voter) -> Vec<&Voter> {
        self.voters.iter().filter(|voter| voter.zone.is_some() && voter.zone == server.zone).collect()
    }

    /// The finding about a zone with the majority of the votes, if there are enough zones to avoid that.
    fn zone_finding(&self) -> Option<Finding> {
        let servers = || self.voters.iter().chain(&self.spares);
        let named: BTreeSet<&str> = servers().filter_map(|server| server.zone.as_deref()).collect();
        if named.len() + servers().filter(|server| server.zone.is_none()).count() < ZONES_MIN {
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
        Some(Finding::new(Severity::Warning, "zone_has_majority", message, &remedy))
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
            return Some(format!("Give other zones a vote: loggos coordinator add {}", added.join(" ")));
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
            "Take votes from that zone, and restart the servers that lose theirs: loggos coordinator {command}"
        ))
    }
}

/// The finding about the voters that are silent or behind.
fn voter_finding(voters: &[Voter]) -> Option<Finding> {
    let problems: Vec<String> = voters.iter().filter_map(Voter::problem).collect();
    if problems.is_empty() {
        return None;
    }

    let in_sync = count(voters.len() - problems.len(), "voter");
    let needed = voters.len() / 2 + 1;
    let message = format!("{} The quorum has {in_sync} in sync, and needs {needed}.", problems.join(" "));
    let remedy = "Start or replace a silent server; loggos coordinator members shows its address. Before you stop \
                  another, run loggos health --can-stop there.";
    Some(Finding::new(Severity::Warning, "voter_out_of_sync", message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_voter_that_is_known_to_be_out_of_sync_for_long_is_a_finding() {
        let message = |silent_ms, behind_ms| {
            voter_finding(&[Voter { server: 3, zone: None, silent_ms, behind_ms }])
                .map(|finding| finding.message)
        };
        assert_eq!(message(None, None), None);
        assert_eq!(message(Some(900), Some(900)), None);
        assert!(message(Some(9000), Some(9000)).unwrap().contains("server 3 has been silent"));
        assert!(message(Some(20), Some(9000)).unwrap().contains("server 3 has been behind"));
    }

    #[test]
    fn a_zone_with_the_majority_is_named_where_three_zones_have_servers() {
        let finding = |voting: &str, spare: &str| {
            let servers = (1..).zip(voting.chars().chain(spare.chars())).map(|(server, zone)| Voter {
                server,
                zone: (zone != '-').then(|| zone.to_string()),
                silent_ms: None,
                behind_ms: None,
            });
            let mut voters: Vec<Voter> = servers.collect();
            let spares = voters.split_off(voting.len());
            Quorum { voters, spares }.findings().pop()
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
            assert!(finding(voting, spare).unwrap().remedy.ends_with(command), "{voting} {spare}");
        }
    }
}
