//! Committed offsets of member-run groups, written in batches and fenced by the member's node.

use std::collections::BTreeMap;

use futures::StreamExt;
use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, TopicName, TopicPartition};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{Record, RecordError};

use super::{Membership, Op, Registry, RegistryError};

/// Offsets per `multi`, which keeps it below 64 KiB.
const COMMITS_MAX: usize = 256;
/// Concurrent reads.
const READS: usize = 64;

impl Registry {
    /// The offsets that a group has committed for some partitions.
    ///
    /// # Errors
    /// `Malformed`.
    pub async fn committed_of(
        &self,
        group: &GroupId,
        partitions: impl IntoIterator<Item = &TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, OffsetRecord>, RegistryError> {
        // Owned, because the compiler can't prove futures over borrowed items `Send`.
        let partitions: Vec<TopicPartition> = partitions.into_iter().cloned().collect();
        let reads = partitions.into_iter().map(|partition| async move {
            let path = path::offset(group, &partition.topic, partition.partition);
            Ok::<_, RegistryError>((partition, self.session().get(&path).await?))
        });
        let mut reads = futures::stream::iter(reads).buffer_unordered(READS);

        let mut committed = BTreeMap::new();
        while let Some(read) = reads.next().await {
            let (partition, found) = read?;
            // A node without data is left by an interrupted commit.
            let Some(node) = found.filter(|node| !node.data.is_empty()) else { continue };
            let reason = || String::from_utf8_lossy(&node.data).into_owned();
            let record = OffsetRecord::read(&node.data)
                .ok_or_else(|| RecordError { what: OffsetRecord::WHAT, reason: reason() })?;
            committed.insert(partition, record);
        }
        Ok(committed)
    }

    /// Commits offsets for a member of a member-run group, in as few writes as possible.
    ///
    /// # Errors
    /// `Absent` in `Refused` with part 0 if the member is no longer registered, and so has lost its
    /// partitions.
    #[boxed]
    pub async fn commit_as(
        &self,
        member: &Membership,
        offsets: &BTreeMap<TopicPartition, OffsetRecord>,
    ) -> Result<(), RegistryError> {
        let mut remaining: Vec<(&TopicPartition, &OffsetRecord)> = offsets.iter().collect();
        let mut created = false;
        while !remaining.is_empty() {
            let count = remaining.len().min(COMMITS_MAX);
            let sets = remaining[..count].iter().map(|(partition, offset)| Op::Set {
                path: path::offset(&member.group, &partition.topic, partition.partition),
                data: offset.to_bytes(),
                version: None,
            });
            let ops: Vec<Op> = std::iter::once(member.check()).chain(sets).collect();

            match self.session().multi(&ops).await {
                Ok(_) => drop(remaining.drain(..count)),
                Err(RegistryError::Refused { part: 1.., source })
                    if !created && matches!(*source, RegistryError::Absent) =>
                {
                    created = true;
                    self.create_offset_nodes(member, offsets.keys()).await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Creates the missing offset nodes.
    /// That needs no fence, because an empty node counts as no offset.
    async fn create_offset_nodes(
        &self,
        member: &Membership,
        partitions: impl Iterator<Item = &TopicPartition>,
    ) -> Result<(), RegistryError> {
        let mut known: Option<&TopicName> = None;
        for partition in partitions {
            if known != Some(&partition.topic) {
                self.session().create_if_absent(&path::offsets(&member.group), b"").await?;
                let topic = path::topic_offsets(&member.group, &partition.topic);
                self.session().create_if_absent(&topic, b"").await?;
                known = Some(&partition.topic);
            }
            let path = path::offset(&member.group, &partition.topic, partition.partition);
            self.session().create_if_absent(&path, b"").await?;
        }
        Ok(())
    }
}
