//! Describes streams groups (KIP-1071) like consumer groups: a member has the inputs of its active tasks.

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, GroupId};
use loggos_protocol::kafka::ApiKey;
use loggos_protocol::kafka::group_names::GroupKind;
use loggos_protocol::kafka::messages::StreamsGroupDescribeRequest;
use loggos_protocol::kafka::messages::streams_group_describe_response::{DescribedGroup, Member};

use crate::admin::{BrokerAdmin, Results};
use crate::error::ClientError;
use crate::group_admin::{GroupDescription, GroupMember, is_other_kind};
use crate::wire::{check, partition_of, wire_text};

impl BrokerAdmin<'_> {
    /// Describes those of `ids` that are streams groups; none if the broker has no such groups.
    #[boxed]
    pub async fn describe_streams_groups(
        self,
        ids: &[GroupId],
    ) -> Result<Results<GroupId, GroupDescription>, ClientError> {
        if self.connection().await?.version_of(ApiKey::StreamsGroupDescribe).is_none() {
            return Ok(Results::new());
        }

        let ids = ids.iter().map(|id| wire_text(id.as_str()).into()).collect();
        let request = StreamsGroupDescribeRequest::default().with_group_ids(ids);
        let results = self.call(&request).await?.groups.into_iter().map(|group| {
            let id = GroupId::new(group.group_id.as_str());
            let result = check(group.error_code, format_args!("describing group '{id}'"));
            (id.clone(), result.map(|()| description(id, self.id(), &group)))
        });
        Ok(results.filter(|(_, result)| !result.as_ref().is_err_and(is_other_kind)).collect())
    }
}

fn description(id: GroupId, broker: BrokerId, group: &DescribedGroup) -> GroupDescription {
    let subtopologies = group.topology.as_ref().and_then(|topology| topology.subtopologies.as_deref());
    let member = |member: &Member| {
        let mut partitions = Vec::new();
        for tasks in &member.assignment.active_tasks {
            let all = subtopologies.unwrap_or_default().iter();
            for one in all.filter(|one| one.subtopology_id == tasks.subtopology_id) {
                let repartitions = one.repartition_source_topics.iter().map(|topic| &topic.name);
                for topic in one.source_topics.iter().chain(repartitions) {
                    partitions.extend(tasks.partitions.iter().map(|index| partition_of(topic, *index)));
                }
            }
        }

        GroupMember {
            id: member.member_id.to_string(),
            instance: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
            partitions,
        }
    };

    GroupDescription {
        id,
        kind: GroupKind::Streams.name().to_owned(),
        state: group.group_state.to_string(),
        assignor: if group.members.is_empty() { "" } else { "sticky" }.to_owned(),
        broker,
        members: group.members.iter().map(member).collect(),
    }
}
