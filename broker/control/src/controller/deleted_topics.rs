//! The ids of the topics that were deleted last. A broker that has missed a deletion can't tell it from a
//! restored registry, and keeps the records as strays. These ids let it free them when its disk is full.

use loggos_boxed::boxed;
use loggos_protocol::ids::TopicId;

use super::{ATTEMPTS, Admin, Op, RegistryError};

/// One id per line, the newest first.
const PATH: &str = "/cluster/deleted_topics";
const KEPT: usize = 128;

fn parse(data: &[u8]) -> Vec<TopicId> {
    String::from_utf8_lossy(data).lines().filter_map(TopicId::parse).collect()
}

impl Admin {
    /// The topics that users have deleted last.
    #[boxed]
    pub async fn deleted_topics(&self) -> Result<Vec<TopicId>, RegistryError> {
        let node = self.registry.session().get(PATH).await?;
        Ok(node.map(|node| parse(&node.data)).unwrap_or_default())
    }

    /// Adds a topic whose deletion is decided.
    ///
    /// An entry lets brokers delete records, so the caller must have marked the topic first. It names the
    /// topic by id, which a new topic of the same name doesn't share. An entry that is missing, or that newer
    /// ones have pushed out, only keeps strays on disk for longer.
    pub(super) async fn record_deletion(&self, id: TopicId) -> Result<(), RegistryError> {
        let session = self.registry.session();
        for _ in 0..ATTEMPTS {
            let node = session.get(PATH).await?;
            let earlier = node.iter().flat_map(|node| parse(&node.data));
            let lines: Vec<_> =
                std::iter::once(id).chain(earlier).take(KEPT).map(|id| id.to_string()).collect();
            let data = lines.join("\n").into_bytes();

            let write = match node {
                Some(node) => Op::Set { path: PATH.to_owned(), data, version: Some(node.version) },
                None => Op::create(PATH, data),
            };
            match session.multi(&[write]).await {
                // Another deletion came between.
                Err(RegistryError::Refused { .. }) => {}
                written => return written.map(drop),
            }
        }
        Err(RegistryError::Conflict)
    }
}
