//! The consumer groups of one cluster. The origins of mirrored topics are stored as committed offsets too.
//!
//! Nothing is retried here: an error ends the session, and the next one starts over.

use std::collections::BTreeSet;

use loggos_client::admin::BrokerAdmin;
use loggos_client::group_admin::CommittedOffsets;
use loggos_client::{Admin, ClientError, Cluster, ErrorCode, GroupId};

/// The errors with which a group that has members rejects a commit from outside.
const HAS_MEMBERS: [ErrorCode; 3] =
    [ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::ILLEGAL_GENERATION, ErrorCode::REBALANCE_IN_PROGRESS];

#[derive(Clone, Debug)]
pub struct Groups(Admin);

impl Groups {
    pub const fn of(cluster: Cluster) -> Self {
        Self(Admin::new(cluster))
    }

    /// The consumer groups of all brokers.
    pub async fn list(&self) -> Result<BTreeSet<String>, ClientError> {
        let mut names = BTreeSet::new();
        for listed in self.0.each_broker(BrokerAdmin::list_groups).await?.into_values() {
            let consumers =
                listed?.into_iter().filter(|(_, protocol)| matches!(protocol.as_str(), "" | "consumer"));
            names.extend(consumers.map(|(group, _)| group.id.as_str().to_owned()));
        }
        Ok(names)
    }

    pub async fn committed(&self, group: &str) -> Result<CommittedOffsets, ClientError> {
        let group = GroupId::new(group);
        self.0.group_coordinator(&group).await?.group_offsets(&group).await
    }

    /// Commits offsets. Returns `false` if the group has members, and so keeps its own.
    pub async fn commit(&self, group: &str, offsets: &CommittedOffsets) -> Result<bool, ClientError> {
        let group = GroupId::new(group);
        match self.0.group_coordinator(&group).await?.commit_offsets(&group, offsets).await {
            Err(error) if error.code().is_some_and(|code| HAS_MEMBERS.contains(&code)) => Ok(false),
            result => result.map(|()| true),
        }
    }
}
