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
    let is_explained = quorum.is_some_and(|quorum| are_all_on_failing_links(quorum, brokers));
    let closed = closed_port(&closed).map(|found| found.due_to(is_explained.then_some(Part::FailingLink)));
    closed.into_iter().chain(slow_lookups(&slow)).collect()
}

/// Whether each closed port is between two servers whose brokers can't reach each other either.
fn are_all_on_failing_links(quorum: &Quorum, brokers: &BTreeMap<BrokerId, ExtraFacts>) -> bool {
    let broker_of = |id: i32| quorum.servers().find(|server| server.server == id)?.broker;
    let fails = |one: Option<BrokerId>, other: Option<BrokerId>| {
        let links = brokers.values().flat_map(|facts| &facts.bad_links).filter(|link| link.is_failing);
        let mut ends = links.map(|link| (Some(link.from), Some(link.to)));
        ends.any(|ends| ends == (one, other) || ends == (other, one))
    };

    quorum.servers().all(|server| {
        let problems = server.network_problems.iter();
        let mut closed = problems.filter(|problem| problem.kind == NetworkProblemKind::ClosedPort);
        closed.all(|problem| fails(server.broker, broker_of(problem.target)))
    })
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
    fn closed_ports_are_an_effect_only_of_a_link_between_the_same_servers() {
        let closed = NetworkProblem {
            kind: NetworkProblemKind::ClosedPort,
            target: 3,
            address: "c:2888".to_owned(),
            cause: "no response".to_owned(),
        };
        let voter = |server: i32| Voter { server, broker: Some(BrokerId::new(server)), ..Voter::default() };
        let voters = vec![voter(1), Voter { network_problems: vec![closed], ..voter(2) }, voter(3)];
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
            causes::attribute(&mut found);
            Vec::from_iter(found.iter().filter(|one| one.cause.is_none()).map(|one| one.kind))
        };
        assert_eq!(shown_beside_link(3, 2), [Kind::BadLink]);
        assert_eq!(shown_beside_link(1, 3), [Kind::BadLink, Kind::ClosedPort]);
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
