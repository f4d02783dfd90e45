//! The controller's election (Chubby's election of a primary), and the operations reserved for it.

use loggos_boxed::boxed;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{ControllerRecord, ProducerIdBlock, Record};

use super::{Op, Registry, RegistryError, clock};

/// Attempts at a compare-and-set before `Conflict` is returned.
const ATTEMPTS: usize = 10;
/// Producer ids per millisecond of the clock. With this many, they fit a JSON number until the year 2255.
const PRODUCER_IDS_PER_MS: i64 = 1000;

/// A controller's fencing token: its writes succeed only until the next controller is elected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The controller epoch.
    pub epoch: i32,
    /// The version of the controller epoch's node.
    version: i32,
}

impl Fence {
    /// The operation that fails if there is a newer controller.
    pub fn check(&self) -> Op {
        Op::Check { path: path::CONTROLLER_EPOCH.to_owned(), version: self.version }
    }
}

impl Registry {
    /// Tries to become the controller; `None` if another broker is.
    #[boxed]
    pub async fn elect(&self, me: BrokerId, now_ms: i64) -> Result<Option<Fence>, RegistryError> {
        let (epoch, version) = match self.controller_epoch().await {
            Err(RegistryError::Absent) => {
                self.session().create_if_absent(path::CONTROLLER_EPOCH, b"0").await?;
                self.controller_epoch().await?
            }
            counted => counted?,
        };

        // One `multi` creates the controller node and raises the epoch at the version that was read. So at
        // most one candidate wins an epoch, and its win fails the `Fence::check` of all earlier controllers.
        let record = ControllerRecord::new(me, now_ms).to_bytes();
        let ops = [
            Op::Create { path: path::CONTROLLER.to_owned(), data: record, ephemeral: true },
            Op::Set {
                path: path::CONTROLLER_EPOCH.to_owned(),
                data: (epoch + 1).to_string().into_bytes(),
                version: Some(version),
            },
        ];

        match self.session().multi(&ops).await {
            Ok(_) => Ok(Some(Fence { epoch: epoch + 1, version: version + 1 })),
            Err(error) => match error.root() {
                RegistryError::Exists | RegistryError::Conflict => {
                    // The controller node may be our own, from an attempt whose response was lost. The epoch
                    // is read first: if the node is still ours afterwards, that epoch is no successor's.
                    let (epoch, version) = self.controller_epoch().await?;
                    let holder = self.session().get(path::CONTROLLER).await?;
                    if holder.is_some_and(|node| node.owner == self.session().id()) {
                        return Ok(Some(Fence { epoch, version }));
                    }
                    Ok(None)
                }
                _ => Err(error),
            },
        }
    }

    /// The operation that deletes the controller node. Use it after the controller's [`Fence::check`].
    pub fn abdicate() -> Op {
        Op::Delete { path: path::CONTROLLER.to_owned(), version: None }
    }

    /// Deletes the controller node, if this session holds it.
    #[boxed]
    pub async fn resign(&self) -> Result<(), RegistryError> {
        self.delete_if_owned(path::CONTROLLER, path::CONTROLLER_EPOCH, self.session().id()).await
    }

    async fn controller_epoch(&self) -> Result<(i32, i32), RegistryError> {
        let node = self.session().get(path::CONTROLLER_EPOCH).await?.ok_or(RegistryError::Absent)?;
        let epoch = String::from_utf8_lossy(&node.data).trim().parse().unwrap_or(0);
        Ok((epoch, node.version))
    }

    /// The current controller's fence, for changes that any broker may make.
    #[boxed]
    pub async fn current_fence(&self) -> Result<Fence, RegistryError> {
        let (epoch, version) = self.controller_epoch().await?;
        Ok(Fence { epoch, version })
    }

    /// The controller, if there is one.
    #[boxed]
    pub async fn controller(&self) -> Result<Option<BrokerId>, RegistryError> {
        let found: Option<(ControllerRecord, _)> = self.record(path::CONTROLLER).await?;
        Ok(found.map(|(record, _)| record.brokerid))
    }

    /// Allocates `count` producer ids, and returns the first. Ids never lag the clock, because a registry
    /// restored from a backup lacks the latest ids, whose producers may still be running.
    ///
    /// # Errors
    /// `Conflict` after many attempts.
    #[boxed]
    pub async fn take_producer_ids(&self, me: BrokerId, count: i64) -> Result<i64, RegistryError> {
        for _ in 0..ATTEMPTS {
            let known: Option<(ProducerIdBlock, _)> = self.record(path::PRODUCER_IDS).await?;
            let next = known.as_ref().and_then(|(block, _)| block.range()).map_or(0, |(_, end)| end + 1);
            let start = next.max(clock::now().raw() * PRODUCER_IDS_PER_MS);
            let block = ProducerIdBlock::new(me, start, start + count - 1).to_bytes();

            let taken = match known {
                Some((_, node)) => {
                    self.session().set(path::PRODUCER_IDS, &block, Some(node.version)).await.map(|_| ())
                }
                None => {
                    let op = Op::create(path::PRODUCER_IDS, block);
                    self.session().multi(&[op]).await.map(|_| ())
                }
            };

            match taken {
                Ok(()) => return Ok(start),
                Err(error) if matches!(error.root(), RegistryError::Conflict | RegistryError::Exists) => {}
                Err(error) => return Err(error),
            }
        }
        Err(RegistryError::Conflict)
    }
}
