//! The balancer's status in words, and the findings about it.

use loggos_planner::messages::{Lack, Progress, Status};
use loggos_planner::{BrokerState, Move, Presence, Scope};
use loggos_protocol::ids::BrokerId;

use super::finding::{Finding, Fix, Part, Severity};
use super::hosts::Hosts;
use super::humanize::duration;
use super::kind::Kind;

/// Moves or repairs that make no progress for longer have stalled.
pub const STALL_MS: u64 = 600_000;

/// The value of `loggos.balance.mode`.
pub const fn mode_name(mode: Scope) -> &'static str {
    match mode {
        Scope::Requested => "off",
        Scope::Repair => "repair",
        Scope::Balance => "balance",
    }
}

/// `1,2,3`.
pub fn replica_list(replicas: &[BrokerId]) -> String {
    replicas.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// `1,2,3 -> 1,2,4`.
pub fn change(planned: &Move) -> String {
    format!("{} -> {}", replica_list(&planned.from), replica_list(&planned.to))
}

pub fn time_left(progress: &Progress) -> Option<String> {
    progress.time_left_ms.map(|millis| duration(signed(millis)))
}

/// What the balancer waits for and what is in its way, each as a sentence that also says what would help.
pub fn explanations(status: &Status) -> Vec<String> {
    let waits = status.waits.iter().map(ToString::to_string);
    let obstacles = status.obstacles.iter().map(ToString::to_string);
    let unfit = status.unfit.iter().map(|unfit| format!("{unfit} {}", unfit.remedy()));
    waits.chain(obstacles).chain(unfit).collect()
}

pub fn findings(status: &Status, hosts: &Hosts) -> Vec<Finding> {
    let mut findings = Vec::new();

    if status.stalled_ms > STALL_MS {
        let mut sentences = vec![format!(
            "Replicas are due to move, and none has for {}.",
            duration(signed(status.stalled_ms))
        )];
        sentences.extend(explanations(status));
        let remedy = "`loggos balance status` shows the moves. Check their brokers, and any throttle.";
        let absent = status.brokers.iter().filter(|(_, known)| known.broker.presence != Presence::Live);
        let finding = Finding::new(Severity::Warning, Kind::BalanceStalled, sentences.join(" "), remedy);
        findings.push(finding.due_to(absent.map(|(id, _)| Part::Replicas(*id))));
    }

    for (&broker, known) in &status.brokers {
        if known.broker.state == BrokerState::Maintenance {
            let message = format!(
                "Broker {} is in maintenance: nothing is evened out, and its replicas are not rebuilt if it is \
                 lost.",
                hosts.broker(broker)
            );
            let remedy = format!("When the work is done: `loggos broker maintenance {broker} --end`.");
            let finding = Finding::new(Severity::Warning, Kind::Maintenance, message, &remedy);
            findings.push(finding.with([Fix::ShowBroker { broker }]));
        }
    }

    for unfit in &status.unfit {
        let broker = unfit.broker;
        let message = unfit.sentence(&hosts.broker(broker));
        let is_a_fault = matches!(unfit.lack, Lack::Disk | Lack::Progress);
        let finding = Finding::new(Severity::Warning, Kind::UnfitBroker, message, &unfit.remedy())
            .due_to(is_a_fault.then_some(Part::Replicas(broker)));
        findings.push(finding.with([Fix::ShowBroker { broker }]));
    }

    if !status.unabsorbed.is_empty() {
        let brokers = Vec::from_iter(status.unabsorbed.iter().map(|id| hosts.broker(*id))).join(" or ");
        let message = format!(
            "The disks can't absorb the loss of broker {brokers}: rebuilding its replicas would fill others past \
             80 %, so some partitions would stay short of a replica."
        );
        let remedy = "Add a broker, enlarge the disks, or shorten a retention.";
        findings.push(Finding::new(Severity::Warning, Kind::NoRoomForRepair, message, remedy));
    }

    if status.is_off_by_default && status.brokers.len() > 1 {
        let message = "The balancer is off, because the cluster was upgraded or imported. With \
                       loggos.balance.mode=balance it replaces lost replicas and fills new brokers: run `loggos \
                       balance mode balance`.";
        let remedy = "`loggos balance` shows what would move, and `loggos balance mode balance` turns it on. Setting \
                      any mode ends this remark.";
        findings.push(Finding::new(Severity::Info, Kind::BalancerOff, message.to_owned(), remedy));
    }
    findings
}

pub(super) fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use loggos_planner::Broker;
    use loggos_planner::messages::BrokerStatus;

    use super::*;

    fn status_with(states: &[BrokerState]) -> Status {
        let known = |state: &BrokerState| BrokerStatus {
            broker: Broker { state: *state, ..Broker::default() },
            ..BrokerStatus::default()
        };
        Status {
            brokers: (1..).map(BrokerId::new).zip(states.iter().map(known)).collect(),
            ..Status::default()
        }
    }

    fn found(status: &Status) -> Vec<(&'static str, Severity)> {
        findings(status, &Hosts::default())
            .iter()
            .map(|finding| (finding.kind.name(), finding.severity))
            .collect()
    }

    #[test]
    fn only_a_cluster_of_several_brokers_is_told_that_its_balancer_is_off() {
        let off =
            |brokers| Status { is_off_by_default: true, ..status_with(&vec![BrokerState::Active; brokers]) };
        assert_eq!(found(&off(1)), []);
        assert_eq!(found(&off(2)), [("balancer_off", Severity::Info)]);
        assert_eq!(found(&status_with(&[BrokerState::Active; 2])), []);
    }

    #[test]
    fn a_long_stall_and_a_maintenance_are_warnings() {
        assert_eq!(found(&Status { stalled_ms: STALL_MS, ..Status::default() }), []);
        let stalled = Status { stalled_ms: STALL_MS + 1, ..Status::default() };
        assert_eq!(found(&stalled), [("balance_stalled", Severity::Warning)]);

        let states = [BrokerState::Maintenance, BrokerState::Drained, BrokerState::Retiring];
        assert_eq!(found(&status_with(&states)), [("maintenance", Severity::Warning)]);
    }
}
