//! Finds out from where lag counts in the partitions that have records and no commit.
//!
//! Such a partition counts only where the group is known to have missed its records. Many healthy consumers
//! begin at the end, or read only some partitions, so without evidence the lag is unknown.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use loggos_protocol::facts::{ITEMS_MAX, Probe, Query};
use loggos_protocol::ids::{BrokerId, GroupId, Offset};
use loggos_protocol::kafka::group_names::GroupKind;
use loggos_protocol::kafka::messages::DescribeGroupsRequest;

use crate::inspector::{Inspector, wire_text};
use crate::model::group::{Beginning, Group, PartitionLag};

/// What the brokers show about the consumers of some groups.
#[derive(Default)]
struct Evidence {
    /// Where a partition's member began to fetch.
    first_fetches: BTreeMap<Probe, Offset>,
    /// The groups whose members have all left, and for which no other consumer is seen to run.
    stopped: BTreeSet<GroupId>,
}

impl Evidence {
    fn beginning(&self, group: &Group, row: &PartitionLag) -> Beginning {
        if row.client.is_some() {
            // Behind a load balancer, a member's fetches and heartbeats may come from different addresses.
            let first_fetch = row.probe().and_then(|probe| self.first_fetches.get(&probe));
            return first_fetch.map_or(Beginning::Unknown, |offset| Beginning::Fetched(*offset));
        }

        let has_no_reader = self.stopped.contains(&group.summary.group) || is_left_unassigned(group, row);
        if has_no_reader { Beginning::LogStart } else { Beginning::Unknown }
    }
}

/// Whether a group with members should read a partition that none of them has.
fn is_left_unassigned(group: &Group, row: &PartitionLag) -> bool {
    // In a rebalance, a partition is only between two members.
    if !group.is_stable() {
        return false;
    }

    // Members that have only other topics may have left this topic for good.
    let is_paused = group.members.iter().all(|member| member.partitions == 0);
    is_paused || group.partitions.iter().any(|other| other.id.topic == row.id.topic && other.member.is_some())
}

impl Inspector {
    /// Sets the beginning of each partition that has records and no commit.
    pub(super) async fn probe_beginnings(&self, groups: &mut [Group]) {
        let mut probes: BTreeMap<BrokerId, Vec<Probe>> = BTreeMap::new();
        let mut empty_groups: BTreeMap<BrokerId, Vec<&Group>> = BTreeMap::new();
        for group in groups.iter().filter(|group| !group.is_share()) {
            let mut rows = group.partitions.iter().filter(|row| row.has_uncommitted_records()).peekable();
            if group.members.is_empty() && rows.peek().is_some() {
                empty_groups.entry(group.summary.broker).or_default().push(group);
            }

            for probe in rows.filter(|row| row.client.is_some()).filter_map(PartitionLag::probe) {
                if let Some(leader) = self.metadata.leader(&probe.partition.topic, probe.partition.partition)
                {
                    probes.entry(leader).or_default().push(probe);
                }
            }
        }

        let first_fetches = probes.iter().map(|(leader, probes)| self.first_fetches(*leader, probes));
        let stopped =
            empty_groups.iter().map(|(coordinator, groups)| self.stopped_among(*coordinator, groups));
        let (first_fetches, stopped) = tokio::join!(join_all(first_fetches), join_all(stopped));
        let evidence = Evidence {
            first_fetches: first_fetches.into_iter().flatten().collect(),
            stopped: stopped.into_iter().flatten().collect(),
        };

        for group in groups.iter_mut().filter(|group| !group.is_share()) {
            for index in 0..group.partitions.len() {
                if group.partitions[index].has_uncommitted_records() {
                    let beginning = evidence.beginning(group, &group.partitions[index]);
                    group.partitions[index].set_beginning(beginning);
                }
            }
        }
    }

    /// Where the probes' clients began to fetch, as far as the leader has seen that.
    async fn first_fetches(&self, leader: BrokerId, probes: &[Probe]) -> Vec<(Probe, Offset)> {
        let mut found = Vec::new();
        for chunk in probes.chunks(ITEMS_MAX) {
            let query = Query { probes: chunk.to_vec(), ..Query::default() };
            let Some(extra) = self.extra_facts(leader, &query).await else { break };

            let results = query.probes.into_iter().zip(extra.first_fetches);
            found.extend(results.filter_map(|(probe, offset)| Some((probe, offset?))));
        }
        found
    }

    /// The groups among `empty_groups` that have had members, and for which no other consumer is seen to run.
    /// A consumer that assigns partitions itself is no member, and may read any subset of a topic.
    async fn stopped_among(&self, coordinator: BrokerId, empty_groups: &[&Group]) -> Vec<GroupId> {
        let mut stopped = Vec::new();
        for chunk in empty_groups.chunks(ITEMS_MAX) {
            let query =
                Query { groups: self.with_former_members(coordinator, chunk).await, ..Query::default() };
            if query.groups.is_empty() {
                continue;
            }

            let standalone = match self.extra_facts(coordinator, &query).await {
                Some(extra) => extra.standalone_groups,
                None if self.extra.contains_key(&coordinator) => continue,
                // Apache Kafka reports no such consumers.
                None => BTreeSet::new(),
            };
            stopped.extend(query.groups.into_iter().filter(|id| !standalone.contains(id)));
        }
        stopped
    }

    /// The groups that have ever had a member. Only a member gives a group another type than classic, or
    /// gives a classic group its protocol type.
    async fn with_former_members(&self, coordinator: BrokerId, groups: &[&Group]) -> Vec<GroupId> {
        let mut found = Vec::new();
        let mut request = DescribeGroupsRequest::default();
        for group in groups {
            if GroupKind::from_name(&group.summary.protocol) == Some(GroupKind::Classic) {
                request.groups.push(wire_text(group.summary.group.as_str()));
            } else {
                found.push(group.summary.group.clone());
            }
        }

        if !request.groups.is_empty()
            && let Some(response) = self.send(coordinator, &request).await
        {
            let with_type = response.groups.iter().filter(|group| !group.protocol_type.is_empty());
            found.extend(with_type.map(|group| GroupId::new(group.group_id.as_str())));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use loggos_client::group_admin::{GroupDescription, GroupMember};
    use loggos_protocol::ids::{PartitionId, TopicPartition};

    use super::*;

    /// A group with a commit in `t-0`, and none in `t-1`, which has ten records.
    fn group(state: &str, assigned: Option<&[i32]>) -> Group {
        let id = |number: &i32| TopicPartition::new("t", PartitionId::new(*number));
        let member = assigned.map(|assigned| GroupMember {
            id: "m".to_owned(),
            instance: None,
            client_id: "c".to_owned(),
            host: "/10.0.0.7".to_owned(),
            partitions: assigned.iter().map(id).collect(),
        });
        let described = GroupDescription {
            id: "g".into(),
            kind: "classic".to_owned(),
            state: state.to_owned(),
            assignor: String::new(),
            broker: BrokerId::new(1),
            members: Vec::from_iter(member),
        };

        let mut group = Group::new(described, [(id(&0), Offset::ZERO)].into());
        group.add_uncommitted(|_| vec![id(&0), id(&1)]);
        group.partitions[1].set_range(Some(Offset::ZERO), Some(Offset::new(10)));
        group
    }

    fn lag(evidence: &Evidence, group: &Group) -> Option<i64> {
        let mut row = group.partitions[1].clone();
        row.set_beginning(evidence.beginning(group, &row));
        row.lag
    }

    #[test]
    fn a_partition_without_a_commit_has_lag_only_by_evidence() {
        let running = group("Stable", Some(&[0, 1]));
        let empty = group("Empty", None);
        let probe = running.partitions[1].probe().expect("a probe");
        let evidence =
            Evidence { first_fetches: [(probe, Offset::new(7))].into(), stopped: ["g".into()].into() };
        assert_eq!(lag(&evidence, &running), Some(3));
        assert_eq!(lag(&evidence, &empty), Some(10));

        let none = Evidence::default();
        assert_eq!(lag(&none, &running), None);
        assert_eq!(lag(&none, &empty), None);
        assert_eq!(lag(&none, &group("PreparingRebalance", Some(&[]))), None);
        assert_eq!(lag(&none, &group("Stable", Some(&[0]))), Some(10));
        assert_eq!(lag(&none, &group("Stable", Some(&[]))), Some(10));

        let mut in_another_topic = group("Stable", Some(&[]));
        in_another_topic.members[0].partitions = 1;
        assert_eq!(lag(&none, &in_another_topic), None);
    }
}
