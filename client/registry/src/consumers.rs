//! The members of member-run groups. A member's ephemeral node fences all its writes: the node is deleted
//! with the session, and its name is never reused.

use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, MemberId};
use loggos_protocol::registry::group::ConsumerRecord;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;

use super::{Op, Registry, RegistryError};

/// A member of a member-run group, in one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The group.
    pub group: GroupId,
    /// The consumer's id in this session.
    pub consumer: MemberId,
}

impl Membership {
    /// The operation that fails once this member is no longer registered.
    pub fn check(&self) -> Op {
        // Any version will do, because only the node's existence matters.
        Op::Check { path: path::member(&self.group, &self.consumer), version: -1 }
    }
}

impl Registry {
    /// Registers a member for the duration of the session, or updates its subscription.
    ///
    /// # Errors
    /// `Exists` if another session has the name.
    #[boxed]
    pub async fn register_consumer(
        &self,
        member: &Membership,
        record: &ConsumerRecord,
    ) -> Result<(), RegistryError> {
        let path = path::member(&member.group, &member.consumer);
        for parent in
            [path::members(&member.group), path::owners(&member.group), path::offsets(&member.group)]
        {
            self.session().create_if_absent(&parent, b"").await?;
        }

        let create = Op::Create { path: path.clone(), data: record.to_bytes(), ephemeral: true };
        match self.session().multi(&[create]).await {
            Ok(_) => Ok(()),
            Err(error) if matches!(error.root(), RegistryError::Exists) => {
                // It may be our own, from an attempt whose response was lost.
                let found = self.session().get(&path).await?;
                if found.is_none_or(|node| node.owner != self.session().id()) {
                    return Err(RegistryError::Exists);
                }
                self.session().set(&path, &record.to_bytes(), None).await.map(|_| ())
            }
            Err(error) => Err(error),
        }
    }

    /// Removes a member from its group.
    #[boxed]
    pub async fn deregister_consumer(&self, member: &Membership) -> Result<(), RegistryError> {
        self.session().delete(&path::member(&member.group, &member.consumer)).await
    }

    /// The ids of a member-run group's consumers.
    #[boxed]
    pub async fn consumer_ids(&self, group: &GroupId) -> Result<Vec<MemberId>, RegistryError> {
        let names = self.session().children(&path::members(group)).await?;
        Ok(names.iter().filter_map(|name| path::member_of(name)).collect())
    }

    /// Reads a consumer's subscription; `None` if it has left.
    #[boxed]
    pub async fn consumer(
        &self,
        group: &GroupId,
        consumer: &MemberId,
    ) -> Result<Option<ConsumerRecord>, RegistryError> {
        Ok(self.record(&path::member(group, consumer)).await?.map(|(record, _)| record))
    }
}
