//! Logs the start offsets of a share group that a reset or a deletion replaces.

use futures::{StreamExt, TryStreamExt};
use loggos_protocol::ids::{GroupId, Offset};
use loggos_protocol::registry::path;
use loggos_registry::RegistryError;
use loggos_share::{Stored, StoredError};

use super::nodes::ShareNodes;
use crate::group::assignor::TopicIdPartition;
use crate::group::holdings::Holding;
use crate::group::offsets::former::{self, Cause};
use crate::group::ownership::table::Groups;

/// States that are read at the same time.
const READS: usize = 64;
/// Reads of a state whose leader keeps replacing its base.
const ATTEMPTS: usize = 5;

impl Groups {
    /// A failure stops nothing, because resets and deletions are also the remedy for unreadable nodes.
    pub(crate) async fn log_share_starts(
        &self,
        id: &GroupId,
        cause: Cause,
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
        // The partitions' leaders write the states, perhaps through other coordination servers.
        self.store.session().sync().await?;
        let mut paths = ShareNodes::load(&self.store, id, Holding::default()).await?.paths();
        paths.retain(|partition, _| is_wanted(partition));

        let reads =
            Vec::from_iter(paths.into_iter().map(|(partition, path)| self.read_start(partition, path)));
        futures::stream::iter(reads).buffered(READS).try_collect().await
    }

    /// A partition has no start offset before its first fetch, or if its node is corrupt.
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
