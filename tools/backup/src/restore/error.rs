//! Why a restore is refused, or fails.

use loggos_client::ClientError;
use loggos_protocol::ids::{BrokerId, Timestamp, TopicPartition};
use loggos_protocol::registry::record::RecordError;
use loggos_registry::RegistryError;
use loggos_runtime::exit::Failure;
use loggos_tier::TierError;
use loggos_tier::snapshot::SnapshotError;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{0} has no snapshot; give the URL that the old cluster had as --tier")]
    NoSnapshot(String),
    #[error("no kept snapshot is that old; the oldest is from {0}")]
    TooEarly(String),
    #[error(
        "snapshot {number} is sealed with the old cluster's secret (id {secret_id}), and {found}. Start the new \
         cluster on empty data directories with --secure --secret FILE, where FILE is a copy of the old \
         <data-dir>/secret; then run this on one of its servers, with --data-dir"
    )]
    Sealed { number: u64, secret_id: String, found: String },
    #[error(
        "the old cluster required TLS and logins, and this one would leave its data open; start it with \
         --secure, or run `loggos security required`"
    )]
    WouldBeOpen,
    #[error(
        "only an administrator may do this to a secured cluster: run this on one of its servers, with --data-dir"
    )]
    NotAdministrator,
    #[error("the coordinator at {0} is not that of the brokers; name theirs with --coordinator")]
    OtherCoordinator(String),
    #[error("the cluster has no live broker")]
    NoBroker,
    #[error("broker {broker} has {found}; start all brokers of the new cluster with --tier {url}")]
    OtherStore { broker: BrokerId, found: String, url: String },
    #[error(
        "the cluster has {0}, and a restore needs an empty one; keep clients away from it until the restore is done"
    )]
    NotEmpty(String),
    #[error("the cluster has snapshots of its own; a restore needs a new cluster, on empty data directories")]
    OwnsStore,
    #[error(
        "the cluster has begun to restore snapshot {0}; leave --at out to finish that, or start with empty data directories"
    )]
    OtherSnapshot(u64),
    #[error(
        "the cluster has begun a restore with other topics or another --read-only; repeat that command, or start with empty data directories"
    )]
    OtherOptions,
    #[error("the snapshot has no topic {0}; an earlier one may, with --at")]
    NoTopic(String),
    #[error(
        "cluster {0} owns the store and is running. Rehearse with --read-only, stop that cluster, or take the store from it with --force"
    )]
    OwnerRuns(String),
    #[error("nothing was restored; rehearse with --read-only")]
    Unconfirmed,
    #[error(
        "the owner has dropped snapshot {0} meanwhile. Give --at 10m for one that stays; a drill that has begun needs empty data directories"
    )]
    Dropped(u64),
    #[error(
        "the newest snapshot may have only parts of transactions ({reason}), and the last consistent one is from {date}. Choose: --at now, --at @{consistent}, or --skip-topic"
    )]
    Setback { consistent: Timestamp, date: String, reason: String },
    #[error(
        "cluster {0} has taken the store over since this restore began; start with empty data directories"
    )]
    TakenOver(String),
    #[error("node {path} of the snapshot can't be read: {source}")]
    Node { path: String, source: RecordError },
    #[error(
        "the snapshot's node {0} was written by a newer version; restore with that version or a later one"
    )]
    NewerNode(String),
    #[error("can't restore {partition}: {source}{}", advice(source))]
    Tail { partition: TopicPartition, source: TierError },
    #[error("{0}{advice}", advice = advice(.0))]
    Store(#[from] TierError),
    #[error("{0}; repeat the command to finish the restore")]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("can't read a broker's default retention: {0}")]
    Defaults(#[from] loggos_config::StartupConfigError),
    #[error("the cluster is restored, but has no leader that serves {0}; see `loggos tier status`")]
    NotServed(String),
    #[error("the cluster is restored, but could give a schema id twice; repeat the command. {0}")]
    SchemaIds(loggos_schema_registry::Error),
}

fn advice(error: &TierError) -> &'static str {
    if error.is_data_loss() { "; try an earlier snapshot with --at" } else { "" }
}

impl RestoreError {
    /// `secret_ids` are those of the new cluster's secret, if the command has it.
    pub fn of_snapshot(error: SnapshotError, secret_ids: Option<Vec<String>>) -> Self {
        match error {
            SnapshotError::Tier(error) => error.into(),
            SnapshotError::Sealed { number, secret_id } => {
                let other = |ids: Vec<String>| format!("this cluster has another (id {})", ids.join(", "));
                let found = secret_ids.map_or_else(|| "this command has no secret".to_owned(), other);
                Self::Sealed { number, secret_id, found }
            }
        }
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        Self::failed(error)
    }
}

/// The first few of `items`, and how many more there are.
pub fn some_of(items: impl IntoIterator<Item = impl ToString>) -> String {
    const SHOWN: usize = 10;
    let mut items = items.into_iter();
    let shown = items.by_ref().take(SHOWN).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
