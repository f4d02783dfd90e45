//! Released methods of [`Registry`] that forward to its [`GroupStore`](super::GroupStore).

use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, TopicName};

use super::{Claim, CommitPart, GroupChange, GroupNodes, RoundFailure, SeenGroup};
use crate::{Registry, RegistryError};

impl Registry {
    /// As [`GroupStore::group_ids`](super::GroupStore::group_ids).
    #[boxed]
    pub async fn group_ids(&self) -> Result<Vec<GroupId>, RegistryError> {
        self.groups().group_ids().await
    }

    /// As [`GroupStore::claim_group`](super::GroupStore::claim_group).
    pub async fn claim_group(&self, group: &GroupId) -> Result<Claim, RegistryError> {
        self.groups().claim_group(group).await
    }

    /// As [`GroupStore::group_version`](super::GroupStore::group_version).
    pub async fn group_version(&self, group: &GroupId) -> Result<Option<i32>, RegistryError> {
        self.groups().group_version(group).await
    }

    /// As [`GroupStore::see_group`](super::GroupStore::see_group).
    #[boxed]
    pub async fn see_group(&self, group: &GroupId) -> Result<SeenGroup, RegistryError> {
        self.groups().see_group(group).await
    }

    /// As [`GroupStore::keep_group`](super::GroupStore::keep_group).
    pub async fn keep_group(
        &self,
        nodes: &mut GroupNodes,
        change: &GroupChange,
    ) -> Result<(), RegistryError> {
        self.groups().keep_group(nodes, change).await
    }

    /// As [`GroupStore::delete_group`](super::GroupStore::delete_group).
    pub async fn delete_group(&self, nodes: &mut GroupNodes) -> Result<(), RegistryError> {
        self.groups().delete_group(nodes).await
    }

    /// As [`GroupStore::commit_round`](super::GroupStore::commit_round).
    pub async fn commit_round(&self, parts: &[CommitPart]) -> Result<(), RoundFailure> {
        self.groups().commit_round(parts).await
    }

    /// As [`GroupStore::drop_offsets_topic`](super::GroupStore::drop_offsets_topic).
    pub async fn drop_offsets_topic(&self, group: &GroupId, topic: &TopicName) -> Result<(), RegistryError> {
        self.groups().drop_offsets_topic(group, topic).await
    }
}
