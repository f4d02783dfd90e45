//! Moves of replicas between log directories (KIP-113): tracks the requests, and switches a replica from its
//! log to the completed future log.

use std::sync::Arc;

use loggos_protocol::ids::{LeaderEpoch, PartitionId, TopicName};

use super::ReplicaManager;
use crate::log::{CompleteCopy, LogError};
use crate::log_dirs::{OnlineDirectory, ReplicaKey};
use crate::partition::Partition;

/// A requested move to another log directory, with the size and the lag of the future log.
#[derive(Clone, Copy, Debug)]
pub struct LogDirMove {
    /// The index of the target directory.
    pub target: usize,
    pub size: u64,
    pub lag: i64,
}

impl ReplicaManager {
    /// Requests a replica's move to `target`, replacing any earlier request.
    pub(crate) fn request_move(&self, key: ReplicaKey, target: &OnlineDirectory) {
        let lag = self.get_by_id(key.0, key.1).map_or(0, |partition| partition.log().log_end().raw());
        let mut layout = self.layout.lock();
        let Some(home) = layout.placement.home(key) else { return };

        if home == target.index && !layout.switching.contains_key(&key) {
            layout.moves.remove(&key);
        } else if layout.moves.get(&key).is_none_or(|known| known.target != target.index) {
            layout.moves.insert(key, LogDirMove { target: target.index, size: 0, lag });
        }
        self.move_requests.send_replace(());
    }

    /// Requests that a replica which doesn't exist yet be created in `target`.
    pub(crate) fn prefer(&self, topic: TopicName, partition: PartitionId, target: &OnlineDirectory) {
        if self.dirs.are_several() {
            self.layout.lock().placement.prefer(topic, partition, target.index);
        }
    }

    pub(crate) fn moves_to(&self, target: &OnlineDirectory) -> Vec<(ReplicaKey, LogDirMove)> {
        let layout = self.layout.lock();
        layout
            .moves
            .iter()
            .filter(|(_, one)| one.target == target.index)
            .map(|(key, one)| (*key, *one))
            .collect()
    }

    /// Whether a replica may be copied to another directory now. Otherwise its move waits, perhaps forever.
    pub(crate) fn may_move(&self, partition: &Partition) -> bool {
        let view = self.view();
        let state =
            view.topic_by_id(partition.topic_id()).and_then(|topic| topic.partitions.get(&partition.id()));
        // Don't move a replica that is in the partition's `awaited` list: this broker came back without the
        // directory that had the replica's records, and an election waits for a directory from that earlier
        // run. The target directory may be from that run too, and a stale copy there would be mistaken for
        // the complete replica.
        let is_awaited = state.is_none_or(|state| state.awaited.contains_key(&self.me()));
        let log = partition.log();

        !is_awaited && !log.isolation().is_hung() && !log.integrity().needs_repair()
    }

    pub(crate) fn is_moving(&self, key: ReplicaKey) -> bool {
        self.layout.lock().moves.contains_key(&key)
    }

    pub(crate) fn is_switching(&self, key: ReplicaKey) -> bool {
        self.layout.lock().switching.contains_key(&key)
    }

    pub(crate) fn switching_from(&self, source: &OnlineDirectory) -> Vec<ReplicaKey> {
        let layout = self.layout.lock();
        layout
            .switching
            .keys()
            .copied()
            .filter(|key| layout.placement.home(*key) == Some(source.index))
            .collect()
    }

    /// Records a move's progress, or its end if `progress` is `None`, unless a later request has replaced the
    /// move.
    pub(crate) fn update_move(
        &self,
        key: ReplicaKey,
        target: &OnlineDirectory,
        progress: Option<LogDirMove>,
    ) {
        let moves = &mut self.layout.lock().moves;
        if moves.get(&key).is_some_and(|known| known.target == target.index) {
            moves.remove(&key);
            moves.extend(progress.map(|progress| (key, progress)));
        }
    }

    /// Begins the last step of a move to `target`, in which the copy replaces the replica's log. Until that
    /// step ends, no other log of the replica is created. Returns false if the move is no longer wanted or
    /// possible.
    pub(crate) fn begin_switch(&self, partition: &Partition, target: &OnlineDirectory) -> bool {
        let key = partition.key();
        let mut layout = self.layout.lock();
        let is_wanted = layout.moves.get(&key).is_some_and(|known| known.target == target.index);
        if !is_wanted || partition.is_closed() || layout.switching.contains_key(&key) {
            return false;
        }
        layout.switching.insert(key, target.index);
        true
    }

    /// Cancels the last step of a move between log directories, after its future log (the copy) has been
    /// deleted.
    pub(crate) fn cancel_switch(&self, key: ReplicaKey) {
        self.layout.lock().switching.remove(&key);
    }

    /// Closes a replica so that its copy in another log directory can replace it. Returns false if a metadata
    /// change has closed the replica first. Waits for the replica's disk.
    pub(crate) fn close_for_switch(&self, partition: &Arc<Partition>) -> bool {
        let _applying = self.shelves[self.dirs.of(partition.log()).index].applying.lock();
        if partition.is_closed() {
            return false;
        }

        self.take(partition.log().id());
        partition.close();
        self.notify(std::slice::from_ref(partition));
        true
    }

    /// Ends a move between log directories: deletes the log of the `closed` replica, and serves `copy` in its
    /// place. Returns the current leader epoch; the new replica may lead only in a later epoch. Waits for
    /// both disks, one after the other.
    ///
    /// The deletion is safe because the copy is durable and has all records. The source is deleted before the
    /// copy serves, so that no restart can find a source that lacks later records.
    ///
    /// # Errors
    /// The deletion's error. The replica is offline until a further call succeeds.
    pub(crate) fn finish_switch(
        &self,
        closed: &Partition,
        copy: &CompleteCopy,
    ) -> Result<LeaderEpoch, LogError> {
        let key = closed.key();
        let source = self.dirs.of(closed.log());
        if let Err(error) = source.delete(std::slice::from_ref(closed.log()), copy.evidence) {
            self.update_offline(&[key]);
            return Err(error);
        }

        let target = self.dirs.of(&copy.log);
        let mut applying = self.shelves[target.index].applying.lock();
        self.update_move(key, target, None);
        let mut layout = self.layout.lock();
        layout.placement.insert(key, target.index);
        layout.switching.remove(&key);
        drop(layout);

        let epoch = closed.replica.leader().1;
        self.add_moved(target, &mut applying, &copy.log, epoch);
        Ok(epoch)
    }
}
