//! The voters of the ensemble, and the finding about those that the quorum can't count on.

use serde::Serialize;

use super::finding::{Finding, Severity};
use super::humanize::{count, duration};

/// A voter that is silent or behind for less may only be restarting.
const OUT_OF_SYNC_MS: i64 = 5000;

/// A voter as the ensemble's leader sees it.
#[derive(Clone, Debug, Serialize)]
pub struct Voter {
    pub server: i32,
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

/// The finding about the voters that are silent or behind.
pub fn voter_finding(voters: &[Voter]) -> Option<Finding> {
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
            voter_finding(&[Voter { server: 3, silent_ms, behind_ms }]).map(|finding| finding.message)
        };
        assert_eq!(message(None, None), None);
        assert_eq!(message(Some(900), Some(900)), None);
        assert!(message(Some(9000), Some(9000)).unwrap().contains("server 3 has been silent"));
        assert!(message(Some(20), Some(9000)).unwrap().contains("server 3 has been behind"));
    }
}
