//! Brokers: the nodes that a cluster has, broker ids, registrations. Two nodes record the owner of a broker id: the
//! ephemeral registration, and the persistent name of its last life.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{BrokerRecord, ClusterIdRecord, LifeRecord, Record};

use super::{Op, Registry, RegistryError, record_of};

/// Ids up to this one are for people to give (`reserved.broker.max.id`).
const RESERVED_IDS: i32 = 1000;
/// An old registration of ours may outlive its session's time-out by so much.
const EXPIRY_MARGIN: Duration = Duration::from_secs(4);

/// A live broker as it stands in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBroker {
    /// The record that it registered.
    pub record: BrokerRecord,
    /// Which life of it: greater than each earlier one.
    pub epoch: BrokerEpoch,
    /// How many lives it has begun: what a change can be made to depend on.
    pub lives: i32,
}

/// A broker's number as it stands in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerNumber {
    /// The broker that is registered under it.
    pub holder: Option<Holder>,
    /// The life that was registered last, whether it lasts or not; empty where it has no name, or there was none.
    pub life: String,
    /// How many lives there have been.
    pub lives: i32,
}

/// The broker that is registered under an id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Its session.
    pub session: i64,
    /// Which life of it.
    pub epoch: BrokerEpoch,
    /// Where other brokers connect, as `host:port`; `None` if it doesn't say.
    pub address: Option<String>,
}

/// The result of changing a broker id's nodes; `None` if they have changed meanwhile.
fn vacant<T>(done: Result<T, RegistryError>) -> Result<Option<T>, RegistryError> {
    match done {
        Ok(done) => Ok(Some(done)),
        Err(error) if matches!(error.root(), RegistryError::Exists | RegistryError::Conflict) => Ok(None),
        Err(error) => Err(error),
    }
}

impl Registry {
    /// Makes the nodes that a cluster has, where they are absent; gives the cluster's id, `fresh` if it had none.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn ensure_roots(&self, fresh: &str) -> Result<String, RegistryError> {
        let known: Option<(ClusterIdRecord, _)> = self.record(path::CLUSTER_ID).await?;
        if let Some((record, _)) = known {
            return Ok(record.id);
        }
        for root in path::ROOTS {
            self.session().create_if_absent(root, b"").await?;
        }
        self.session().create_if_absent(path::CONTROLLER_EPOCH, b"0").await?;
        let record = ClusterIdRecord::new(fresh.to_owned());
        self.session().create_if_absent(path::CLUSTER_ID, &record.to_bytes()).await?;
        // Two may have come at once: what stands there counts.
        let settled: Option<(ClusterIdRecord, _)> = self.record(path::CLUSTER_ID).await?;
        settled.map(|(record, _)| record.id).ok_or(RegistryError::Absent)
    }

    /// Checks that this is still the cluster of that id: an ensemble that has lost everything must not look as if all
    /// topics had been deleted.
    ///
    /// # Errors
    /// `Other` when it isn't; those of the session.
    pub async fn check_cluster(&self, id: &str) -> Result<(), RegistryError> {
        let known: Option<(ClusterIdRecord, _)> = self.record(path::CLUSTER_ID).await?;
        match known {
            Some((record, _)) if record.id == id => Ok(()),
            found => {
                let found = found.map_or_else(|| "none".to_owned(), |(record, _)| record.id);
                let reason =
                    format!("this broker belongs to the cluster {id}, and the ensemble's is {found}");
                Err(RegistryError::Other { reason })
            }
        }
    }

    /// An id that no broker has had.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn next_broker_id(&self) -> Result<BrokerId, RegistryError> {
        let version = self.session().set(path::SEQID, b"", None).await?;
        Ok(BrokerId::new(RESERVED_IDS + version))
    }

    /// Reads the current and the last holder of a broker id.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn number(&self, id: BrokerId) -> Result<BrokerNumber, RegistryError> {
        let paths = [path::lives(id), path::broker(id)];
        loop {
            let mut nodes = self.session().get_many(&paths).await?.into_iter();
            let (counted, registered) = (nodes.next().flatten(), nodes.next().flatten());
            let Some(counted) = counted else {
                self.session().create_if_absent(path::BROKER_LIVES, b"").await?;
                self.session().create_if_absent(&path::lives(id), b"").await?;
                continue;
            };
            let lives = counted.version;
            let life = record_of::<LifeRecord>(Some(counted))?.map(|(record, _)| record.life);
            let holder = registered.map(|node| Holder {
                session: node.owner,
                epoch: BrokerEpoch::new(node.created.raw()),
                address: BrokerRecord::from_bytes(&node.data).ok().map(|record| record.replication_address()),
            });
            return Ok(BrokerNumber { holder, life: life.unwrap_or_default(), lives });
        }
    }

    /// The parts of a change that fail when anybody is registered under this number, or has been since its `lives`th life.
    pub fn check_vacant(id: BrokerId, lives: i32) -> [Op; 3] {
        let path = path::broker(id);
        [
            Op::Create { path: path.clone(), data: Vec::new(), ephemeral: true },
            Op::Delete { path, version: None },
            Self::check_life(id, lives),
        ]
    }

    /// Counts another life of a number that nobody has, without beginning one: from now on nobody joins the replicas in
    /// sync for what an earlier life had. Gives the new count; `None` when the number isn't vacant any more.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn fence_lives(
        &self,
        id: BrokerId,
        number: &BrokerNumber,
    ) -> Result<Option<i32>, RegistryError> {
        let [made, gone, counted] = Self::check_vacant(id, number.lives);
        let data =
            if number.life.is_empty() { Vec::new() } else { LifeRecord::new(number.life.clone()).to_bytes() };
        let count = Op::Set { path: path::lives(id), data, version: None };
        let done = self.session().multi(&[made, gone, counted, count]).await;
        Ok(vacant(done)?.map(|_| number.lives + 1))
    }

    /// Registers a live broker under a number that nobody has had since its `lives`th life, for as long as the session
    /// lives. Gives its epoch, greater than that of each of its earlier lives (KIP-380); `None` when somebody has the
    /// number, or has had it.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn begin_life(
        &self,
        id: BrokerId,
        record: &BrokerRecord,
        (life, lives): (&str, i32),
    ) -> Result<Option<BrokerEpoch>, RegistryError> {
        let path = path::broker(id);
        let data = if life.is_empty() { Vec::new() } else { LifeRecord::new(life.to_owned()).to_bytes() };
        let ops = [
            Op::Create { path: path.clone(), data: Vec::new(), ephemeral: true },
            Op::Set { path, data: record.to_bytes(), version: Some(0) },
            Op::Set { path: path::lives(id), data, version: Some(lives) },
        ];
        let done = vacant(self.session().multi(&ops).await)?;
        Ok(done.map(|done| {
            let created = done.get(1).copied().flatten().map(|(created, _)| created.raw());
            BrokerEpoch::new(created.unwrap_or_default())
        }))
    }

    /// Waits until nobody is registered under this number.
    ///
    /// # Errors
    /// `Timeout` when somebody still is after `deadline`; those of the session.
    pub async fn wait_vacant(&self, id: BrokerId, deadline: Duration) -> Result<(), RegistryError> {
        self.session().wait_gone(&path::broker(id), deadline).await
    }

    /// Registers a live broker whose lives have no names, for as long as the session lives; its epoch is greater than
    /// that of each of its earlier lives (KIP-380). An older registration is waited out.
    ///
    /// # Errors
    /// `BrokerIdTaken` when the other registration lives on; those of the session.
    pub async fn register_broker(
        &self,
        id: BrokerId,
        record: &BrokerRecord,
    ) -> Result<BrokerEpoch, RegistryError> {
        let mut waited = false;
        loop {
            let number = self.number(id).await?;
            match number.holder {
                // The answer to our own registration was lost.
                Some(holder) if holder.session == self.session().id() => return Ok(holder.epoch),
                Some(_) if waited => return Err(RegistryError::BrokerIdTaken { id: id.raw() }),
                Some(_) => {
                    waited = true;
                    match self.wait_vacant(id, self.session().timeout() + EXPIRY_MARGIN).await {
                        Ok(()) | Err(RegistryError::Timeout) => {}
                        Err(error) => return Err(error),
                    }
                }
                None => {
                    if let Some(epoch) = self.begin_life(id, record, ("", number.lives)).await? {
                        return Ok(epoch);
                    }
                }
            }
        }
    }

    /// Removes what a broker's life that is known to be over has left under its session: its registration, and the
    /// controller's node if it held that. Nodes that others have created since are kept.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn end_life(&self, id: BrokerId, session: i64) -> Result<(), RegistryError> {
        let remains = [
            // A registration or an election after our read changes the second node's version.
            (path::broker(id), path::lives(id)),
            (path::CONTROLLER.to_owned(), path::CONTROLLER_EPOCH.to_owned()),
        ];
        for (node, count) in remains {
            let Some(counted) = self.session().get(&count).await? else { continue };
            if self.session().get(&node).await?.is_none_or(|found| found.owner != session) {
                continue;
            }
            let check = Op::Check { path: count, version: counted.version };
            match self.session().multi(&[check, Op::Delete { path: node, version: None }]).await {
                Ok(_) => {}
                Err(error) if matches!(error.root(), RegistryError::Conflict | RegistryError::Absent) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Takes a registration back, before a clean stop.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn deregister_broker(&self, id: BrokerId) -> Result<(), RegistryError> {
        self.session().delete(&path::broker(id)).await
    }

    /// The part of a change that takes a registration back.
    pub fn retire(id: BrokerId) -> Op {
        Op::Delete { path: path::broker(id), version: None }
    }

    /// The part of a change that fails when the broker has begun another life than its `lives`th.
    pub fn check_life(id: BrokerId, lives: i32) -> Op {
        Op::Check { path: path::lives(id), version: lives }
    }

    /// The live brokers.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn brokers(&self) -> Result<BTreeMap<BrokerId, StoredBroker>, RegistryError> {
        let names = self.session().children(path::BROKER_IDS).await?;
        let ids: Vec<BrokerId> =
            names.iter().filter_map(|name| name.parse().ok()).map(BrokerId::new).collect();
        // Counted first: a registration that follows makes the count too low, and no check with it succeeds.
        let paths: Vec<String> = ids.iter().flat_map(|id| [path::lives(*id), path::broker(*id)]).collect();
        let mut nodes = self.session().get_many(&paths).await?.into_iter();
        let mut brokers = BTreeMap::new();
        for id in ids {
            let lives = nodes.next().flatten().map_or(0, |node| node.version);
            if let Some((record, node)) = record_of::<BrokerRecord>(nodes.next().flatten())? {
                brokers
                    .insert(id, StoredBroker { record, epoch: BrokerEpoch::new(node.created.raw()), lives });
            }
        }
        Ok(brokers)
    }
}
