//! The nodes of transactional ids, read and written in batches. Every write is a compare-and-set.

use loggos_boxed::boxed;
use loggos_protocol::ids::TransactionalId;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{Record, RecordError};
use loggos_protocol::registry::transaction::TransactionRecord;

use crate::{Op, Registry, RegistryError, Znode};

/// Nodes per read request.
const READ_NODES: usize = 256;
/// The value of `/transactions`: the finalized feature level.
const FINALIZED: &[u8] = br#"{"version":1,"transaction.version":2}"#;

/// A record with the version of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredTransaction {
    /// The record.
    pub record: TransactionRecord,
    /// The version that the next write must name.
    pub version: i32,
}

/// The result of reading one id: `None` if it is unknown, an error if its node is corrupt.
pub type TransactionRead = Result<Option<StoredTransaction>, RecordError>;

/// A compare-and-set of one id's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionWrite {
    /// The transactional id.
    pub id: TransactionalId,
    /// The id's new record.
    pub record: TransactionRecord,
    /// The version that its node must have; `None` if it must not exist.
    pub expected: Option<i32>,
}

impl Registry {
    /// Whether the cluster has finalized `transaction.version`.
    #[boxed]
    pub async fn transactions_enabled(&self) -> Result<bool, RegistryError> {
        Ok(self.session().get_latest(path::TRANSACTIONS).await?.is_some())
    }

    /// Finalizes `transaction.version`. This can't be undone.
    #[boxed]
    pub async fn enable_transactions(&self) -> Result<(), RegistryError> {
        self.session().create_if_absent(path::TRANSACTIONS, FINALIZED).await
    }

    /// Reads ids, in order. Each result includes every write that was completed before this call.
    #[boxed]
    pub async fn transactions(&self, ids: &[TransactionalId]) -> Result<Vec<TransactionRead>, RegistryError> {
        let connection = self.session().connection();
        self.session().sync().await?;

        let mut found = Vec::with_capacity(ids.len());
        for chunk in ids.chunks(READ_NODES) {
            let paths: Vec<String> = chunk.iter().map(path::transaction).collect();
            let nodes = self.session().get_many(&paths).await?;
            found.extend(nodes.iter().map(|node| node.as_ref().map(stored).transpose()));
        }

        // The sync says nothing about the server of a later connection.
        let is_complete = self.session().connection() == connection && found.len() == ids.len();
        if is_complete { Ok(found) } else { Err(RegistryError::Lost) }
    }

    /// The buckets that have ever held an id, after a `sync`.
    #[boxed]
    pub async fn transaction_buckets(&self) -> Result<Vec<String>, RegistryError> {
        self.session().sync().await?;
        self.session().children(path::TRANSACTIONS).await
    }

    /// The ids in a bucket.
    #[boxed]
    pub async fn transactional_ids(&self, bucket: &str) -> Result<Vec<TransactionalId>, RegistryError> {
        let names = self.session().children(&path::transactions_in(bucket)).await?;
        Ok(names.iter().filter_map(|name| path::transaction_of(name)).collect())
    }

    /// Makes all of these writes, or none.
    ///
    /// # Errors
    /// `Refused` names a write that failed. After an error of the session, the writes may have taken effect.
    #[boxed]
    pub async fn write_transactions(&self, writes: &[TransactionWrite]) -> Result<(), RegistryError> {
        let ops: Vec<Op> = writes.iter().map(operation).collect();
        match self.session().multi(&ops).await {
            Err(error) if matches!(error.root(), RegistryError::Absent) => {}
            done => return done.map(drop),
        }

        // A bucket is created with its first id.
        let buckets = writes.iter().filter(|write| write.expected.is_none()).map(|write| async {
            let bucket = path::transactions_in(&path::transaction_bucket(&write.id));
            self.session().create_if_absent(&bucket, b"").await
        });
        futures::future::try_join_all(buckets).await?;
        self.session().multi(&ops).await.map(drop)
    }

    /// Deletes ids whose nodes still have these versions: all of them, or none.
    ///
    /// # Errors
    /// As [`Registry::write_transactions`].
    #[boxed]
    pub async fn delete_transactions(&self, ids: &[(TransactionalId, i32)]) -> Result<(), RegistryError> {
        let ops = ids
            .iter()
            .map(|(id, version)| Op::Delete { path: path::transaction(id), version: Some(*version) });
        self.session().multi(&ops.collect::<Vec<_>>()).await.map(drop)
    }
}

fn stored(node: &Znode) -> Result<StoredTransaction, RecordError> {
    Ok(StoredTransaction { record: TransactionRecord::from_bytes(&node.data)?, version: node.version })
}

fn operation(write: &TransactionWrite) -> Op {
    let path = path::transaction(&write.id);
    let data = write.record.to_bytes();
    match write.expected {
        Some(_) => Op::Set { path, data, version: write.expected },
        None => Op::create(path, data),
    }
}
