//! Applies the parts of a metadata view that concern all log directories: the configs, the leaders, and the
//! placement of new replicas. Nothing here waits for a disk.
//!
//! A replica's *home* is the only directory that may create, serve and delete its log. An unassigned replica
//! keeps its home until the log is gone, so a replica that is assigned again can't get a second log
//! elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ReplicaManager;
use super::moves::LogDirMove;
use crate::config::BrokerConfig;
use crate::log_dirs::placement::{LogDirAssignments, LogDirCandidate};
use crate::log_dirs::{LogDirs, OnlineDirectory, ReplicaKey};
use crate::metadata::{ClusterView, PartitionView};
use crate::partition::changes::{ChangedTopic, changed_topics};
use crate::partition::creation::adoptable_strays;

/// Which log directory holds each replica, and the moves between directories.
#[derive(Default)]
pub(super) struct ReplicaLayout {
    /// The log directory of each replica. Empty on a broker with one directory.
    pub placement: LogDirAssignments,
    /// Unassigned replicas, which keep their directories until their logs are gone.
    leaving: BTreeSet<ReplicaKey>,
    /// The assigned replicas that no online directory had at startup, while another directory is offline.
    /// They are not created anew, since the offline directory may have them. `None` until the first metadata
    /// arrives.
    withheld: Option<BTreeSet<ReplicaKey>>,
    pub moves: BTreeMap<ReplicaKey, LogDirMove>,
    /// The replicas that are in the last step of a move between log directories, and so may exist in both.
    /// The value is the target directory's index.
    pub switching: BTreeMap<ReplicaKey, usize>,
}

impl ReplicaLayout {
    pub fn new(dirs: &LogDirs) -> Self {
        let mut layout = Self::default();
        if dirs.are_several() {
            for dir in &dirs.open {
                for key in dir.partitions() {
                    assert!(layout.placement.home(key).is_none(), "a start leaves one copy of a replica");
                    layout.placement.insert(key, dir.index);

                    // Treat every log on disk as unassigned until metadata arrives. The first metadata view
                    // removes the assigned replicas from `leaving`.
                    layout.leaving.insert(key);
                }
            }
        }
        layout
    }

    fn withholds(&self, key: ReplicaKey) -> bool {
        self.withheld.as_ref().is_some_and(|withheld| withheld.contains(&key))
    }
}

impl ReplicaManager {
    /// Makes `view` the current cluster metadata, unless a newer view is known, and chooses a log directory
    /// for each new replica. Returns the newest view, with the broker configs that follow from it.
    pub(super) fn admit(&self, view: &Arc<ClusterView>) -> (Arc<ClusterView>, Arc<BrokerConfig>) {
        let mut layout = self.layout.lock();
        let last = self.view();
        if view.version < last.version || Arc::ptr_eq(view, &last) {
            return (last, self.configs());
        }

        let replaced = changed_topics(view, &last);
        let changed = changed_topics(&last, view);
        self.take_configs(view);
        self.count_leaders(&replaced, &changed);
        *self.view.write() = Arc::clone(view);

        if !self.dirs.offline.is_empty() {
            // Don't recreate an offline disk's replicas: they could fill the other disks, and the disk may be
            // back soon (KIP-112).
            let is_absent = |key: &ReplicaKey| !self.dirs.open.iter().any(|dir| dir.holds(key.0, key.1));
            let absent = || self.mine(&changed).map(|(key, _)| key).filter(is_absent).collect();
            let withheld = layout.withheld.get_or_insert_with(absent);
            withheld.retain(|key| self.is_assigned(view, key.0, key.1));
            self.update_offline(&Vec::from_iter(withheld.iter().copied()));
        }

        if self.dirs.are_several() {
            layout.leaving.extend(self.mine(&replaced).map(|(key, _)| key));
            layout.leaving.retain(|key| !self.is_assigned(view, key.0, key.1));

            let candidates = self.candidates();
            for (key, state) in self.mine(&changed) {
                if layout.withholds(key) || layout.placement.home(key).is_some() {
                    continue;
                }
                match self.directory_with_stray(key, state, &candidates) {
                    Some(dir) => layout.placement.insert(key, dir),
                    None => layout.placement.place(key, &view.names[&key.0], &candidates),
                }
            }
        }
        (Arc::clone(view), self.configs())
    }

    /// The directory with the longest *stray* of a replica: an earlier log that was taken out of service but
    /// kept on disk. That directory will serve the log again. A failing or cordoned directory qualifies only
    /// if the replica may be needed as the leader; otherwise the replica is fetched anew.
    fn directory_with_stray(
        &self,
        key: ReplicaKey,
        state: &PartitionView,
        candidates: &[LogDirCandidate],
    ) -> Option<usize> {
        let may_lead = self.is_electable(state) || state.awaited.contains_key(&self.me);
        let is_fit = |dir: &&Arc<OnlineDirectory>| {
            !candidates[dir.index].is_sick && !candidates[dir.index].is_cordoned
        };
        let strays = self.dirs.open.iter().filter(|dir| may_lead || is_fit(dir)).flat_map(|dir| {
            adoptable_strays(dir, key, may_lead).into_iter().map(|stray| (stray.extent(), dir.index))
        });
        strays.max().map(|(_, dir)| dir)
    }

    fn mine<'a>(
        &self,
        topics: &'a [ChangedTopic<'a>],
    ) -> impl Iterator<Item = (ReplicaKey, &'a PartitionView)> {
        let all = topics
            .iter()
            .flat_map(|one| one.partitions.iter().map(|(id, view)| ((one.topic.id, **id), *view)));
        all.filter(|(_, partition)| self.is_mine(partition))
    }

    fn candidates(&self) -> Vec<LogDirCandidate> {
        let configs = self.configs();
        let candidate = |dir: &Arc<OnlineDirectory>| LogDirCandidate {
            is_sick: dir.state().is_sick(),
            is_cordoned: dir.is_cordoned(&configs),
            space: dir.space(),
        };
        self.dirs.open.iter().map(candidate).collect()
    }

    fn count_leaders(&self, replaced: &[ChangedTopic<'_>], changed: &[ChangedTopic<'_>]) {
        let mut leaders = self.leaders.lock();
        for (topics, step) in [(changed, 1), (replaced, -1)] {
            for (_, partition) in self.mine(topics) {
                let count = leaders.entry(partition.leader).or_default();
                *count = count.checked_add_signed(step).expect("the last view was counted");
            }
        }
        leaders.retain(|_, count| *count > 0);
    }

    /// Applies the view's dynamic broker configs and topic defaults.
    fn take_configs(&self, view: &ClusterView) {
        let before = self.configs();
        let sources = view.config_sources(self.me, &before.sources().startup);
        if sources == *before.sources() {
            return;
        }

        let configs = BrokerConfig::new(sources);
        if configs.cordoned_log_dirs != before.cordoned_log_dirs {
            self.dirs.warn_of_unknown(&configs.cordoned_log_dirs);
        }
        *self.configs.write() = Arc::new(configs);
    }

    /// Whether `dir` is responsible for creating, serving and deleting this replica.
    pub(super) fn is_home(&self, dir: &OnlineDirectory, key: ReplicaKey) -> bool {
        let layout = self.layout.lock();
        if self.dirs.are_several() {
            layout.placement.home(key) == Some(dir.index)
        } else {
            !layout.withholds(key)
        }
    }

    /// Whether a failure of `dir` stops this replica: `dir` holds the replica, or the replica is just being
    /// moved there.
    pub(crate) fn depends_on(&self, dir: &OnlineDirectory, key: ReplicaKey) -> bool {
        self.is_home(dir, key) || self.layout.lock().switching.get(&key) == Some(&dir.index)
    }

    /// Forgets the directory of each unassigned replica whose log `dir` has deleted. The caller holds the
    /// directory's `applying` lock, so that no log is created there meanwhile.
    pub(super) fn release_deleted(&self, dir: &OnlineDirectory) {
        // Forget nothing for a failed directory. Its write-ahead journal may record the creation of a log
        // that this process doesn't know of, and that a restart would bring back.
        if dir.failure().is_some() {
            return;
        }

        let ReplicaLayout { placement, leaving, switching, .. } = &mut *self.layout.lock();
        leaving.retain(|key| {
            if placement.home(*key) == Some(dir.index)
                && !dir.holds(key.0, key.1)
                && !switching.contains_key(key)
            {
                placement.remove(*key);
            }
            placement.home(*key).is_some()
        });
    }
}
