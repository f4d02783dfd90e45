//! Logs a share group's start offsets before a reset or a deletion replaces them, so that an operator can
//! restore them.

use futures::{StreamExt, TryStreamExt};
use loggos_protocol::ids::{GroupId, Offset};
use loggos_protocol::registry::path;
use loggos_registry::RegistryError;
use loggos_share::{Stored, StoredError};

use super::nodes::ShareNodes;
use crate::group::assignor::TopicIdPartition;
use crate::group::offsets::former::{self, OffsetChangeCause};
use crate::group::ownership::group_coordinator::GroupCoordinator;
use crate::group::usage_by_user::GroupUsage;

/// How many share partitions' states are read concurrently.
const READS: usize = 64;
/// How many times to try reading a share partition's state. A large state is a snapshot in one znode plus
/// later changes in another, and a read fails if the partition's leader replaces the snapshot in between.
const ATTEMPTS: usize = 5;

impl GroupCoordinator {
    /// Logs the share group's start offsets in the partitions that `is_replaced` selects, before they are
    /// reset or deleted. A failed read doesn't stop the caller, because resets and deletions are also the
    /// remedy for unreadable znodes.
    pub(crate) async fn log_share_starts(
        &self,
        id: &GroupId,
        cause: OffsetChangeCause,
        is_replaced: impl Fn(&TopicIdPartition) -> bool,
    ) {
        let starts = match self.read_starts(id, is_replaced).await {
            Ok(starts) => starts,
            Err(error) => {
                tracing::warn!(group = %id, %error, "can't read a share group's start offsets before they are replaced");
                return;
            }
        };

        let view = self.metadata.view();
        let named = starts.into_iter().filter_map(|((topic, partition), start)| {
            Some(((view.names.get(&topic)?.clone(), partition), start?))
        });
        former::log_offsets(id, cause, named);
    }

    async fn read_starts(
        &self,
        id: &GroupId,
        is_wanted: impl Fn(&TopicIdPartition) -> bool,
    ) -> Result<Vec<(TopicIdPartition, Option<Offset>)>, RegistryError> {
        // Call ZooKeeper's `sync` before reading: the partitions' leaders may have written the states through
        // other servers of the ensemble.
        self.store.session().sync().await?;
        let mut paths = ShareNodes::load(&self.store, id, GroupUsage::default()).await?.paths();
        paths.retain(|partition, _| is_wanted(partition));

        let reads =
            Vec::from_iter(paths.into_iter().map(|(partition, path)| self.read_start(partition, path)));
        futures::stream::iter(reads).buffered(READS).try_collect().await
    }

    /// Reads a share partition's start offset, which is `None` before the first fetch or if the node is
    /// corrupt.
    async fn read_start(
        &self,
        partition: TopicIdPartition,
        path: String,
    ) -> Result<(TopicIdPartition, Option<Offset>), RegistryError> {
        let session = self.store.session();
        let base_path = path::share_base(&path);

        for _ in 0..ATTEMPTS {
            let (node, base) = futures::try_join!(session.get(&path), session.get(&base_path))?;
            let Some(node) = node else { break };

            let state = Stored::decode(&node.data, base.as_ref().map(|base| base.data.as_slice()));
            if state != Err(StoredError::OtherBase) {
                return Ok((partition, state.ok().flatten().map(|state| state.start())));
            }
        }
        Ok((partition, None))
    }
}
