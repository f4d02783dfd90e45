//! The findings about bad links between brokers.

use std::collections::BTreeMap;

use loggos_protocol::facts::BadLink;
use loggos_protocol::ids::BrokerId;

use super::finding::{Finding, Part, Severity};
use super::hosts::Hosts;
use super::kind::Kind;

/// One finding for each broker that is demoted, and one for all links for which none is. Several brokers
/// may report the same link.
pub fn findings<'a>(reported: impl Iterator<Item = &'a BadLink>, hosts: &Hosts) -> Vec<Finding> {
    let by_ends = reported.map(|link| ((link.from.min(link.to), link.from.max(link.to)), link));
    let mut by_demoted: BTreeMap<Option<BrokerId>, Vec<&BadLink>> = BTreeMap::new();
    for link in BTreeMap::from_iter(by_ends).into_values() {
        by_demoted.entry(link.aside).or_default().push(link);
    }

    by_demoted.into_iter().filter_map(|(demoted, links)| finding(demoted, &links, hosts)).collect()
}

fn finding(demoted: Option<BrokerId>, links: &[&BadLink], hosts: &Hosts) -> Option<Finding> {
    let failing = Vec::from_iter(links.iter().filter(|link| link.is_failing));
    let Some(first) = failing.first() else {
        return Some(on_probation(demoted?, hosts));
    };

    let mut message = format!(
        "Broker {} can't reach broker {} at {}, although both are running.",
        hosts.broker(first.from),
        hosts.broker(first.to),
        first.address
    );
    match failing.len() - 1 {
        0 => {}
        1 => message += " One more link fails.",
        more => message += &format!(" {more} more links fail."),
    }

    let severity = if let Some(demoted) = demoted {
        message += &format!(" Broker {} stands aside, and returns by itself.", hosts.broker(demoted));
        Severity::Warning
    } else {
        message += " No broker stands aside for that, so writes and transactions may wait.";
        Severity::Critical
    };

    let (from, to) = (&first.from_host, &first.to_host);
    let remedy = if failing.iter().any(|link| link.passes_small_requests) {
        format!(
            "Small requests pass on an open connection. Compare the MTU of {from} and {to} with that of the path \
             between them, and check that no firewall blocks new connections to {}.",
            first.address
        )
    } else {
        format!(
            "Check the route and the firewall between {from} and {to}, and that the other brokers can use the \
             address {}.",
            first.address
        )
    };

    let failing_ends = failing.iter().flat_map(|link| [link.from, link.to]).map(Part::LinkEnd);
    // Either end may be missing from the ISR of a partition that the other leads.
    let ends = links.iter().flat_map(|link| [link.from, link.to]);
    let finding = Finding::new(severity, Kind::BadLink, message, &remedy);
    Some(finding.causing(ends).explaining(failing_ends).due_to([Part::Address(first.to)]))
}

fn on_probation(demoted: BrokerId, hosts: &Hosts) -> Finding {
    let message =
        format!("Broker {} stands aside after a bad link, which works again.", hosts.broker(demoted));
    let remedy = "Wait: it returns within three minutes, unless the link fails again.";
    Finding::new(Severity::Warning, Kind::BadLink, message, remedy).causing([demoted])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(from: i32, to: i32, demoted: Option<i32>, is_failing: bool) -> BadLink {
        let mut link = BadLink::default();
        link.from = BrokerId::new(from);
        link.to = BrokerId::new(to);
        link.aside = demoted.map(BrokerId::new);
        link.is_failing = is_failing;
        link
    }

    #[test]
    fn the_links_of_one_broker_are_one_finding() {
        let found = |links: &[BadLink]| findings(links.iter(), &Hosts::default());

        let wrong_mtu =
            found(&[link(1, 3, Some(3), true), link(3, 1, Some(3), true), link(2, 3, Some(3), true)]);
        assert_eq!(wrong_mtu.len(), 1);
        assert!(wrong_mtu[0].message.contains("One more link fails. Broker 3 stands aside"), "{wrong_mtu:?}");

        assert_eq!(found(&[link(1, 2, None, true)])[0].severity, Severity::Critical);
        assert!(found(&[link(1, 2, Some(2), false)])[0].message.contains("works again"));
        assert!(found(&[link(1, 2, None, false)]).is_empty());
    }
}
