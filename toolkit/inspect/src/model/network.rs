//! The findings about closed peer ports and slow DNS lookups, which harm nothing until a failover.

use std::collections::BTreeMap;

use loggos_protocol::facts::ExtraFacts;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::network::{NetworkProblem, NetworkProblemKind};

use super::finding::{Finding, Part, Severity};
use super::hosts::Hosts;
use super::kind::Kind;
use super::quorum::Quorum;

/// A problem, and the name of whoever reports it.
type Report<'a> = (String, &'a NetworkProblem);

/// At most one finding of each kind, from the reports of the coordination servers and the brokers.
pub fn findings(
    quorum: Option<&Quorum>,
    brokers: &BTreeMap<BrokerId, ExtraFacts>,
    hosts: &Hosts,
) -> Vec<Finding> {
    let mut reports: Vec<Report<'_>> = Vec::new();
    for server in quorum.into_iter().flat_map(Quorum::servers) {
        let name = format!("Coordination server {}", hosts.server(server.server));
        reports.extend(server.network_problems.iter().map(|problem| (name.clone(), problem)));
    }
    for (id, facts) in brokers {
        let name = format!("Broker {}", hosts.broker(*id));
        reports.extend(facts.slow_lookups.iter().map(|problem| (name.clone(), problem)));
    }

    let (closed, slow): (Vec<_>, Vec<_>) =
        reports.into_iter().partition(|(_, problem)| problem.kind == NetworkProblemKind::ClosedPort);
    let cause = quorum.and_then(|quorum| cause_of_closed_ports(quorum, brokers));
    let closed = closed_port(&closed).map(|finding| finding.due_to(cause));
    closed.into_iter().chain(slow_lookups(&slow)).collect()
}

/// The end of a failing link, if each closed port is between servers whose brokers have such a link.
fn cause_of_closed_ports(quorum: &Quorum, brokers: &BTreeMap<BrokerId, ExtraFacts>) -> Option<Part> {
    let links = brokers.values().flat_map(|facts| &facts.bad_links).filter(|link| link.is_failing);
    let failing = Vec::from_iter(links.map(|link| (link.from, link.to)));

    let mut cause = None;
    for server in quorum.servers() {
        for problem in server.network_problems.iter().filter(|one| one.kind == NetworkProblemKind::ClosedPort)
        {
            let from = server.broker?;
            let to = quorum.servers().find(|other| other.server == problem.target)?.broker?;
            if !failing.contains(&(from, to)) && !failing.contains(&(to, from)) {
                return None;
            }
            cause = Some(Part::LinkEnd(from));
        }
    }
    cause
}

fn closed_port(reports: &[Report<'_>]) -> Option<Finding> {
    let message = describe(reports, "A server may be unable to catch up, or to win an election.")?;
    let mut addresses = Vec::from_iter(reports.iter().map(|(_, problem)| problem.address.as_str()));
    addresses.sort_unstable();
    addresses.dedup();

    let remedy = format!(
        "Let all coordination servers reach {}: check the firewalls, routes and port mappings. Each server has \
         two peer ports, 2888 and 3888 by default.",
        addresses.join(", ")
    );
    Some(Finding::new(Severity::Warning, Kind::ClosedPort, message, &remedy))
}

fn slow_lookups(reports: &[Report<'_>]) -> Option<Finding> {
    let message = describe(
        reports,
        "Running servers use the last good addresses, but a restart would be slow or fail.",
    )?;
    let remedy = "On that machine, check that each name server in /etc/resolv.conf responds and knows the name, or \
                  list the name in /etc/hosts.";
    Some(Finding::new(Severity::Warning, Kind::SlowLookups, message, remedy))
}

/// The first report, the number of the others, and the `consequence`; `None` without a report.
fn describe(reports: &[Report<'_>], consequence: &str) -> Option<String> {
    let ((reporter, problem), others) = reports.split_first()?;
    let more = match others.len() {
        0 => String::new(),
        1 => " There is one more such report.".to_owned(),
        count => format!(" There are {count} more such reports."),
    };
    Some(format!("{reporter} {problem}.{more} {consequence}"))
}

#[cfg(test)]
mod tests {
    use loggos_protocol::facts::BadLink;

    use super::*;
    use crate::model::quorum::Voter;
    use crate::model::{causes, links};

    #[test]
    fn a_failing_link_explains_only_the_closed_ports_and_silent_voters_at_its_ends() {
        let closed = NetworkProblem {
            kind: NetworkProblemKind::ClosedPort,
            target: 3,
            address: "c:2888".to_owned(),
            cause: "no response".to_owned(),
        };
        let voter = |server: i32| Voter { server, broker: Some(BrokerId::new(server)), ..Voter::default() };
        let second = Voter { network_problems: vec![closed], silent_ms: Some(9_000), ..voter(2) };
        let voters = vec![voter(1), second, voter(3)];
        let quorum = Quorum { voters, ..Quorum::default() };

        let shown_beside_link = |from: i32, to: i32| {
            let mut link = BadLink::default();
            link.from = BrokerId::new(from);
            link.to = BrokerId::new(to);
            link.is_failing = true;
            let mut facts = ExtraFacts::default();
            facts.bad_links.push(link);

            let hosts = Hosts::default();
            let mut found = links::findings(facts.bad_links.iter(), &hosts);
            found.extend(findings(Some(&quorum), &[(BrokerId::new(from), facts)].into(), &hosts));
            found.extend(quorum.findings());
            causes::attribute(&mut found);
            Vec::from_iter(found.iter().filter(|one| one.cause.is_none()).map(|one| one.kind))
        };
        assert_eq!(shown_beside_link(3, 2), [Kind::BadLink]);
        assert_eq!(shown_beside_link(1, 3), [Kind::BadLink, Kind::ClosedPort, Kind::VoterOutOfSync]);
    }

    #[test]
    fn all_reports_of_a_kind_are_one_finding_that_names_each_closed_port() {
        let problem = |kind, address: &str| NetworkProblem {
            kind,
            target: 3,
            address: address.to_owned(),
            cause: "no response".to_owned(),
        };
        let voter = |server, address| Voter {
            server,
            network_problems: vec![problem(NetworkProblemKind::ClosedPort, address)],
            ..Voter::default()
        };
        let voters = vec![voter(1, "c:3888"), voter(2, "c:3888"), voter(3, "a:3888")];
        let mut facts = ExtraFacts::default();
        facts.slow_lookups.push(problem(NetworkProblemKind::SlowLookups, "c:9092"));

        let quorum = Quorum { voters, ..Quorum::default() };
        let found = findings(Some(&quorum), &[(BrokerId::new(7), facts)].into(), &Hosts::default());
        assert_eq!(Vec::from_iter(found.iter().map(|one| one.kind)), [Kind::ClosedPort, Kind::SlowLookups]);
        assert!(found[0].message.starts_with("Coordination server 1 can't connect to c:3888"), "{found:?}");
        assert!(found[0].remedy.contains("reach a:3888, c:3888:"), "{found:?}");
        assert!(found[1].message.starts_with("Broker 7 can't find c:9092"), "{found:?}");
    }
}
