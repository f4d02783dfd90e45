//! Partition owners in a member-run group: one ephemeral node per partition, which only one member can
//! create.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;
use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, PartitionId, TopicName, TopicPartition};
use loggos_protocol::registry::path;

use super::{Membership, Op, Registry, RegistryError};

/// Operations per `multi`.
const OPS_MAX: usize = 500;
/// Attempts at a claim that races with other members.
const ATTEMPTS: usize = 10;
/// Concurrent reads.
const READS: usize = 64;

impl Registry {
    /// Claims those of the partitions that have no owner, storing each one's text in its node. Returns the
    /// claimed ones, including earlier claims of this session.
    ///
    /// # Errors
    /// `Absent` in `Refused` if the member is no longer registered.
    #[boxed]
    pub async fn claim(
        &self,
        member: &Membership,
        claims: &BTreeMap<TopicPartition, String>,
    ) -> Result<BTreeSet<TopicPartition>, RegistryError> {
        let topics: BTreeSet<&TopicName> = claims.keys().map(|partition| &partition.topic).collect();
        for topic in topics {
            self.session().create_if_absent(&path::topic_owners(&member.group, topic), b"").await?;
        }

        let (mut mine, others) = self.owned(&member.group, claims.keys()).await?;
        let mut free: Vec<(&TopicPartition, &String)> = claims
            .iter()
            .filter(|(partition, _)| !mine.contains(*partition) && !others.contains(*partition))
            .collect();

        // Free partitions may be left after the last attempt. Like those that others own, they are missing
        // from the result, so the member doesn't read them and claims them again later.
        for _ in 0..ATTEMPTS {
            if free.is_empty() {
                return Ok(mine);
            }

            let chunk = &free[..free.len().min(OPS_MAX)];
            let creates = chunk.iter().map(|(partition, thread)| Op::Create {
                path: path::owner(&member.group, &partition.topic, partition.partition),
                data: thread.as_bytes().to_vec(),
                ephemeral: true,
            });
            let ops: Vec<Op> = std::iter::once(member.check()).chain(creates).collect();
            let count = chunk.len();

            match self.session().multi(&ops).await {
                Ok(_) => mine.extend(free.drain(..count).map(|(partition, _)| partition.clone())),
                Err(RegistryError::Refused { part: part @ 1.., source })
                    if matches!(*source, RegistryError::Exists) =>
                {
                    // Another member claimed this one first. Part 0 is the fence.
                    free.remove(part - 1);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(mine)
    }

    /// Releases those of the partitions that this session has claimed.
    ///
    /// # Errors
    /// `Absent` in `Refused` if the member is no longer registered, and so owns nothing.
    #[boxed]
    pub async fn release(
        &self,
        member: &Membership,
        partitions: &BTreeSet<TopicPartition>,
    ) -> Result<(), RegistryError> {
        let (mine, _) = self.owned(&member.group, partitions.iter()).await?;
        let mine: Vec<TopicPartition> = mine.into_iter().collect();

        // The owner nodes and the member's node end with the same session. So while the member's check
        // passes, no expiry has let another member claim these partitions.
        for chunk in mine.chunks(OPS_MAX) {
            let deletes = chunk.iter().map(|partition| Op::Delete {
                path: path::owner(&member.group, &partition.topic, partition.partition),
                version: None,
            });
            let ops: Vec<Op> = std::iter::once(member.check()).chain(deletes).collect();
            self.session().multi(&ops).await?;
        }
        Ok(())
    }

    /// Those of `partitions` that this session has claimed, and those that others have.
    async fn owned(
        &self,
        group: &GroupId,
        partitions: impl Iterator<Item = &TopicPartition>,
    ) -> Result<(BTreeSet<TopicPartition>, BTreeSet<TopicPartition>), RegistryError> {
        let me = self.session().id();
        // Owned, because the compiler can't prove futures over borrowed items `Send`.
        let partitions: Vec<TopicPartition> = partitions.cloned().collect();
        let reads = partitions.into_iter().map(|partition| async move {
            let path = path::owner(group, &partition.topic, partition.partition);
            Ok::<_, RegistryError>((self.session().get(&path).await?, partition))
        });
        let mut reads = futures::stream::iter(reads).buffer_unordered(READS);

        let mut mine = BTreeSet::new();
        let mut others = BTreeSet::new();
        while let Some(read) = reads.next().await {
            let (node, partition) = read?;
            let Some(node) = node else { continue };
            if node.owner == me {
                mine.insert(partition);
            } else {
                others.insert(partition);
            }
        }
        Ok((mine, others))
    }

    /// Reads each partition's owner in a member-run group: a consumer id and a stream number.
    #[boxed]
    pub async fn owners(&self, group: &GroupId) -> Result<BTreeMap<TopicPartition, String>, RegistryError> {
        let mut owners = BTreeMap::new();
        for topic in self.session().children(&path::owners(group)).await? {
            let topic = TopicName::new(topic);
            for partition in self.session().children(&path::topic_owners(group, &topic)).await? {
                let Ok(partition) = partition.parse().map(PartitionId::new) else { continue };
                let node = self.session().get(&path::owner(group, &topic, partition)).await?;
                if let Some(node) = node {
                    let thread = String::from_utf8_lossy(&node.data).into_owned();
                    owners.insert(TopicPartition::new(topic.clone(), partition), thread);
                }
            }
        }
        Ok(owners)
    }
}
