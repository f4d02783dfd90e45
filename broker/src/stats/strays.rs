//! Lists the stray logs that need an operator's attention, each with the reason why it is kept. A stray log
//! is a removed replica or a truncated range of records that stays on disk, unserved, because deleting it
//! isn't proven safe.

use std::path::Path;
use std::sync::Arc;

use loggos_protocol::ids::TopicPartition;
use loggos_protocol::kafka::strays::{StrayCause, StrayFacts};

use crate::log::Stray;
use crate::log_dirs::OnlineDirectory;
use crate::metadata::ClusterView;
use crate::partition::ReplicaManager;

/// A stray log (records that were set aside on disk, and aren't served), with its log directory and the
/// description that is sent to admin tools.
pub(crate) struct KeptStray {
    pub dir: Arc<OnlineDirectory>,
    pub stray: Stray,
    pub facts: StrayFacts,
}

/// The stray logs (records that were set aside on disk, and aren't served) that need an operator's attention,
/// in all open log directories. Never blocks on a disk.
pub(crate) fn needing_attention(table: &ReplicaManager) -> Vec<KeptStray> {
    let view = table.view();
    let mut kept = Vec::new();
    for dir in &table.dirs().open {
        for stray in dir.strays().into_iter().filter(Stray::needs_attention) {
            let facts = describe(dir, &stray, &view);
            kept.push(KeptStray { dir: Arc::clone(dir), stray, facts });
        }
    }
    kept
}

/// The stray log (records that were set aside on disk, and aren't served) at the absolute path `directory`,
/// if it needs an operator's attention. Never blocks on a disk.
pub(crate) fn in_directory(table: &ReplicaManager, directory: &str) -> Option<KeptStray> {
    table.dirs().open.iter().find_map(|dir| {
        let path = dir.path().join(Path::new(directory).strip_prefix(&dir.name).ok()?);
        let stray = dir.stray_at(&path).filter(Stray::needs_attention)?;
        Some(KeptStray { dir: Arc::clone(dir), facts: describe(dir, &stray, &table.view()), stray })
    })
}

fn describe(dir: &OnlineDirectory, stray: &Stray, view: &ClusterView) -> StrayFacts {
    // Build the reported path from `dir.name`, which is absolute, because `dir.path()` may be relative.
    let relative = stray.path.strip_prefix(dir.path()).unwrap_or(stray.path.as_path());

    let mut facts = StrayFacts::default();
    facts.directory = Path::new(&dir.name).join(relative).display().to_string();
    facts.partition = stray.id.as_ref().map(|id| TopicPartition::new(id.topic.clone(), id.partition));
    facts.cause = cause(stray, view);
    facts.bytes = stray.bytes;
    facts.since = stray.since;
    facts
}

fn cause(stray: &Stray, view: &ClusterView) -> StrayCause {
    let Some(id) = &stray.id else { return StrayCause::Unidentified };
    if stray.origin.is_registry_behind {
        return StrayCause::RegistryBehind;
    }

    let topic = view.names.get(&id.topic_id).and_then(|name| view.topics.get(name));
    match topic.and_then(|topic| topic.partitions.get(&id.partition)) {
        Some(_) if stray.is_acknowledged => StrayCause::Truncated,
        Some(_) => StrayCause::Unverified,
        None => StrayCause::UnknownPartition,
    }
}
