//! What the registry knows of the cluster's snapshots, and requests for one.

use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, Timestamp, TopicName};
use loggos_protocol::registry::path::TIER;
use loggos_protocol::registry::record::Record;
use loggos_registry::{Op, Registry, RegistryError, Znode};
use serde::{Deserialize, Serialize};

use crate::snapshot::{Header, Summary};

/// The node of the [`Catalog`]. A fork from a snapshot checks its version, since garbage collection follows
/// only a change of it.
pub const CATALOG: &str = "/tier/catalog";
/// The node of the [`Status`].
pub const STATUS: &str = "/tier/status";
/// The node whose version counts the requests for a snapshot. It holds the last one's [`Purpose`].
pub const REQUEST: &str = "/tier/request";
/// The node whose version counts the requests for a pinned snapshot. It is apart from [`REQUEST`], where a
/// later request replaces the purpose of an earlier one.
pub const PIN_REQUEST: &str = "/tier/pin_request";
/// The node of the [`Round`].
pub const ROUND: &str = "/tier/round";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The default is that of a cluster that owns no bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The header of the newest snapshot or claim, which lists the kept snapshots.
    pub newest: Header,
    /// The token of the next number, from just before its first upload. That may succeed at any later time.
    pub pending: Option<u64>,
    /// While a restore sets it, brokers may upload, but no snapshot is taken and nothing is collected.
    #[serde(default)]
    pub is_restoring: bool,
    /// Set for good by a read-only restore.
    #[serde(default)]
    pub is_read_only: bool,
}

impl Record for Catalog {
    const WHAT: &'static str = "the catalog of snapshots";
}

impl Catalog {
    /// The catalog once the store is known to have this header.
    pub const fn of(newest: Header) -> Self {
        Self { newest, pending: None, is_restoring: false, is_read_only: false }
    }

    pub fn newest_snapshot(&self) -> Option<&Summary> {
        self.newest.kept.last()
    }

    pub fn newest_exact_snapshot(&self) -> Option<&Summary> {
        self.newest.kept.iter().rfind(|summary| summary.is_exact)
    }
}

/// Why a snapshot is requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// By an operator. A listing of the store follows.
    #[default]
    Check,
    Deletion,
    Shutdown,
    /// Like `Check`, in a store that may have lost the cluster's snapshots.
    Reset,
}

impl Purpose {
    /// Earlier releases leave the node empty.
    pub fn decode(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_default()
    }
}

/// What the controller requests from the brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// Whether the controller has read the registry, and waits for reports.
    pub is_packing: bool,
    /// A random id, with which each report begins.
    pub id: u64,
    /// The snapshot to be written.
    pub number: u64,
    /// The snapshot whose tails are continued.
    pub previous: Option<u64>,
    /// Whether brokers list the packs, and pack a tail anew if it has lost one.
    #[serde(default)]
    pub checks_packs: bool,
}

impl Record for Round {
    const WHAT: &'static str = "a round of snapshots";
}

/// The node of a broker's last report.
pub fn report_path(broker: BrokerId) -> String {
    format!("{TIER}/reports/{broker}")
}

/// How the last round and the last garbage collection went.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// When the newest snapshot was last known to be current. A round writes none if nothing has changed.
    pub current: Option<Timestamp>,
    /// When the newest exact snapshot was last known to be current.
    pub exact_current: Option<Timestamp>,
    /// Why the last round failed, or the controller may not use the store.
    pub obstacle: Option<String>,
    /// The first few reasons why the newest snapshot is inexact.
    pub inexact: Vec<String>,
    /// The version of the last request that a round has followed.
    pub request: i32,
    pub collection: Collection,
    /// The first tiered topics in the newest snapshot of which some partition's leader has not reported.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreported: Vec<TopicName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pinned: Option<Pinned>,
}

/// The last snapshot that was pinned on request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pinned {
    /// The version of [`PIN_REQUEST`] before its round began.
    pub request: i32,
    pub number: u64,
    pub time: Timestamp,
    /// As [`Status::unreported`].
    pub unreported: Vec<TopicName>,
}

impl Record for Status {
    const WHAT: &'static str = "the status of snapshots";
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Collection {
    /// When the last collection ended.
    pub time: Option<Timestamp>,
    /// The objects that the last collection deleted.
    pub deleted: u64,
    /// When the bucket was last listed for orphans.
    pub scanned: Option<Timestamp>,
    /// When the last listing found reachable objects missing, and how many. Leaders then check their parts.
    pub missing: Option<(Timestamp, usize)>,
    /// Why the last collection left garbage behind.
    pub obstacle: Option<String>,
    /// The first few ids of topics that are gone without a deletion, and whose heads are kept.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub vanished: Vec<String>,
}

/// A record with its node's version; the default and `None` without a node.
pub fn decode<R: Record + Default>(node: Option<&Znode>) -> Result<(R, Option<i32>), RegistryError> {
    let record = node.map(|node| R::from_bytes(&node.data)).transpose()?;
    Ok((record.unwrap_or_default(), node.map(|node| node.version)))
}

/// Changes a record that any broker may write. `change` returns whether it has changed anything, and is
/// called again if another write comes between. Tools delete dozens of topics at once, each in its own
/// request, so the writers that collide pause for a random, growing time.
pub(crate) async fn update<R: Record + Default>(
    registry: &Registry,
    path: &str,
    change: impl Fn(&mut R) -> bool,
) -> Result<(), RegistryError> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    const PAUSE_STEP_MS: u64 = 20;

    let session = registry.session();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let mut pause_max_ms: u64 = 0;
    while tokio::time::Instant::now() < deadline {
        let (mut record, version) = decode::<R>(session.get_latest(path).await?.as_ref())?;
        if !change(&mut record) {
            return Ok(());
        }
        session.create_path(TIER).await?;

        let path = path.to_owned();
        let data = record.to_bytes();
        let op = if version.is_some() { Op::Set { path, data, version } } else { Op::create(path, data) };
        match session.multi(&[op]).await {
            Err(error) if matches!(error.root(), RegistryError::Conflict | RegistryError::Exists) => {}
            written => return written.map(drop),
        }

        pause_max_ms += PAUSE_STEP_MS;
        let pause = Duration::from_millis(rand::random_range(0..pause_max_ms));
        tokio::time::sleep(pause).await;
    }
    Err(RegistryError::Conflict)
}

/// The latest catalog, with its version.
#[boxed]
pub async fn read(registry: &Registry) -> Result<(Catalog, Option<i32>), RegistryError> {
    decode(registry.session().get_latest(CATALOG).await?.as_ref())
}

#[boxed]
pub async fn status(registry: &Registry) -> Result<Status, RegistryError> {
    Ok(decode(registry.session().get_latest(STATUS).await?.as_ref())?.0)
}

/// Replaces the catalog of `version`, and returns the new version.
#[boxed]
pub async fn write(
    registry: &Registry,
    catalog: &Catalog,
    version: Option<i32>,
) -> Result<i32, RegistryError> {
    let path = CATALOG.to_owned();
    let data = catalog.to_bytes();
    if version.is_none() {
        registry.session().create_path(TIER).await?;
    }

    let op = if version.is_some() { Op::Set { path, data, version } } else { Op::create(path, data) };
    registry.session().multi(&[op]).await?;
    Ok(version.map_or(0, |version| version.wrapping_add(1)))
}

/// Replaces a node below `/tier` whatever it holds, or creates it; returns its version, which is above 0.
#[boxed]
pub async fn overwrite(registry: &Registry, path: &str, data: &[u8]) -> Result<i32, RegistryError> {
    let session = registry.session();
    match session.set(path, data, None).await {
        Err(RegistryError::Absent) => {
            session.create_path(path.rsplit_once('/').map_or(TIER, |(parent, _)| parent)).await?;
            session.create_if_absent(path, data).await?;
            // Another writer may have created the node, and a new one still has version 0.
            session.set(path, data, None).await
        }
        written => written,
    }
}

/// Requests a snapshot, and waits for a round that begins afterwards. That has written the catalog's newest
/// snapshot, unless the status has an obstacle.
///
/// # Errors
/// `Timeout` after `deadline`, as in a cluster that uses no tier.
#[boxed]
pub async fn request_snapshot(
    registry: &Registry,
    purpose: Purpose,
    deadline: Duration,
) -> Result<Status, RegistryError> {
    let served = async {
        let mut request = overwrite(registry, REQUEST, &crate::snapshot::to_json(&purpose)).await?;
        loop {
            // Brokers that stop together stay for each other's rounds.
            if purpose == Purpose::Shutdown
                && let Some(node) = registry.session().get(REQUEST).await?
            {
                request = request.max(node.version);
            }

            match status(registry).await {
                Ok(status) if status.request >= request => return Ok(status),
                Err(error) if !error.retriable() => return Err(error),
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };

    tokio::time::timeout(deadline, served).await.map_err(|_| RegistryError::Timeout)?
}
