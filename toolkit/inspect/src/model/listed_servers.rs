//! The findings about servers that `--servers` lists, and that the ensemble lacks.

use super::finding::{Finding, Part, Severity};
use super::humanize::some_of;
use super::kind::Kind;
use super::quorum::Quorum;

pub fn findings(quorum: &Quorum) -> Vec<Finding> {
    other_ensemble_finding(quorum).into_iter().chain(not_joined_finding(quorum)).collect()
}

fn other_ensemble_finding(quorum: &Quorum) -> Option<Finding> {
    let names = Vec::from_iter(&quorum.in_other_ensembles);
    if names.is_empty() {
        return None;
    }

    // If such a server has a member's name, that member's vote and broker are missing because of it.
    let mut displaced = Vec::new();
    for member in quorum.servers() {
        if member.peer.as_ref().is_some_and(|peer| names.contains(&peer)) {
            displaced.push(Part::Vote(member.server));
            displaced.extend(member.broker.map(Part::Broker));
        }
    }

    let message = format!(
        "These servers are in --servers, but belong to another cluster: {}. Clients that reach them see other \
         topics and records.",
        some_of(&names)
    );
    let remedy = "Clusters never merge. To keep this one, stop all those servers first. Then move their \
                  data, log and journal directories aside, which keeps their records, and start them again, \
                  in a secured cluster with this one's --secret. If they are not meant to join, restart the \
                  members with a corrected --servers, or without one.";
    Some(Finding::new(Severity::Critical, Kind::OtherEnsemble, message, remedy).explaining(displaced))
}

fn not_joined_finding(quorum: &Quorum) -> Option<Finding> {
    // One member may not reach a server in which another has found the cause.
    let names = Vec::from_iter(quorum.not_joined.difference(&quorum.in_other_ensembles));
    if names.is_empty() {
        return None;
    }

    let message = format!("These servers are in --servers, but have not joined: {}.", some_of(&names));
    let remedy = "Start each with the same --servers. If it runs, check that the name leads to it and that \
                  the port is open, and see its log. If it was retired or renamed, or is not meant to join, \
                  restart the members with a corrected --servers, or without one.";
    Some(Finding::new(Severity::Warning, Kind::ServerNotJoined, message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::quorum::Voter;

    #[test]
    fn a_server_of_another_ensemble_is_the_one_cause_of_its_absence() {
        let found = |not_joined: &str| {
            findings(&Quorum {
                voters: vec![Voter { server: 2, peer: Some("b:2888".to_owned()), ..Voter::default() }],
                in_other_ensembles: ["b:2888".to_owned()].into(),
                not_joined: [not_joined.to_owned()].into(),
                ..Quorum::default()
            })
        };
        let kinds = |not_joined| Vec::from_iter(found(not_joined).iter().map(|finding| finding.kind));

        assert_eq!(kinds("b:2888"), [Kind::OtherEnsemble]);
        assert_eq!(kinds("c:2888"), [Kind::OtherEnsemble, Kind::ServerNotJoined]);
        assert!(found("b:2888")[0].explains.contains(&Part::Vote(2)));
    }
}
