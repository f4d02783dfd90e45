//! One finding for each cause. A dead machine also leaves replicas out of sync, partitions without a leader
//! and a voter silent, and one act repairs them all.
//!
//! An effect stays in the list, marked with its cause, because scripts look for its name. People see only
//! the cause, which tells of its effects.

use super::finding::Finding;
use super::kind::Kind;

/// Marks each finding that another explains, and adds it to that one.
pub fn attribute(findings: &mut [Finding]) {
    for index in 0..findings.len() {
        let Some(cause) = cause_of(findings, index) else { continue };

        findings[index].cause = Some(findings[cause].kind);
        let effect = findings[index].clone();
        absorb(&mut findings[cause], effect);
    }
}

/// The first finding that explains the one at `index`, and is no effect itself.
fn cause_of(findings: &[Finding], index: usize) -> Option<usize> {
    findings[index].due_to.iter().find_map(|part| {
        (0..findings.len()).find(|&other| {
            other != index && findings[other].cause.is_none() && findings[other].explains.contains(part)
        })
    })
}

fn absorb(cause: &mut Finding, effect: Finding) {
    cause.severity = cause.severity.min(effect.severity);
    cause.explains.extend(effect.explains);
    if !cause.message.contains(&effect.message) {
        cause.message += &format!(" {}", effect.message);
    }

    // After any other cause, the records are still there once that is repaired.
    if cause.kind == Kind::BrokerDown
        && let Some(last_resort) = effect.last_resort
        && !cause.remedy.contains(&last_resort)
    {
        cause.remedy += &format!(" {last_resort}");
        cause.fixes.extend(effect.fixes);
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::BrokerId;

    use super::*;
    use crate::model::finding::Part;
    use crate::model::finding::Severity::{Critical, Warning};

    const ONE: BrokerId = BrokerId::new(1);
    const TWO: BrokerId = BrokerId::new(2);

    fn down(broker: BrokerId) -> Finding {
        Finding::new(Warning, Kind::BrokerDown, format!("{broker} is down."), "Start it.")
            .causing([broker])
            .due_to([Part::Broker(broker)])
    }

    fn leaderless(broker: BrokerId) -> Finding {
        Finding::new(Critical, Kind::NoLeader, "No leader.".to_owned(), "Wait.")
            .or_at_a_loss("Elect.".to_owned())
            .due_to([Part::Replicas(broker)])
    }

    fn causes(mut findings: Vec<Finding>) -> Vec<(Kind, String)> {
        attribute(&mut findings);
        findings.retain(|finding| finding.cause.is_none());
        let text = |one: &Finding| format!("{:?}: {} {}", one.severity, one.message, one.remedy);
        findings.iter().map(|one| (one.kind, text(one))).collect()
    }

    #[test]
    fn a_cause_takes_its_effects_text_and_severity_and_ends_with_the_loss() {
        let expected = [(Kind::BrokerDown, "Critical: 1 is down. No leader. Start it. Elect.".to_owned())];
        assert_eq!(causes(vec![leaderless(ONE), down(ONE)]), expected);
        assert_eq!(causes(vec![down(ONE), leaderless(ONE), leaderless(ONE)]), expected);
    }

    #[test]
    fn a_fault_of_another_broker_is_no_effect() {
        assert_eq!(causes(vec![leaderless(TWO), down(ONE)]).len(), 2);
    }

    #[test]
    fn a_chain_ends_at_its_root_in_any_order_and_offers_no_loss_there() {
        let root = Finding::new(Critical, Kind::NoQuorum, "No quorum.".to_owned(), "Start all.")
            .explaining([Part::Broker(ONE)]);
        let expected = [(Kind::NoQuorum, "Critical: No quorum. 1 is down. No leader. Start all.".to_owned())];
        assert_eq!(causes(vec![root.clone(), down(ONE), leaderless(ONE)]), expected);
        assert_eq!(causes(vec![leaderless(ONE), down(ONE), root]), expected);
    }
}
