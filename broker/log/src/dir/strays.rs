//! Stray replicas: the registry doesn't assign them to this broker, which never saw them being deleted or
//! moved. The registry may be an old backup, or another cluster's, so they are kept for a week in
//! `stray/<time>/<topic>-<partition>`.

use std::io;
use std::sync::Arc;

use loggos_protocol::ids::{Timestamp, TopicId};

use super::LogDir;
use crate::replica_dir::{self, ReplicaFile, STRAYS};
use crate::{Log, LogError};

/// How long a stray replica is kept: seven days.
const KEPT_MS: i64 = 7 * 24 * 60 * 60 * 1000;

impl LogDir {
    /// Takes logs out of the directory and keeps their files. Those that can't be moved now stay in `strays`,
    /// closed. Waits for the disk.
    ///
    /// # Errors
    /// As [`LogDir::delete`].
    pub fn set_aside(&self, strays: &mut Vec<Arc<Log>>) -> Result<(), LogError> {
        if strays.is_empty() {
            return Ok(());
        }

        let disk = &self.inner.disk;
        let all = self.path().join(STRAYS);
        let dir = all.join((self.inner.clock)().to_string());
        // Afterwards the segments hold everything, and no replay looks for them.
        let ready = self
            .checkpoint()
            .map_err(io::Error::other)
            .and_then(|()| self.inner.commit.reserve.spend_on(|| disk.create_dir_all(&dir)));
        let target = |log: &Log| dir.join(log.core.dir.file_name().unwrap_or_default());
        let mut failure = ready.err();
        let is_ready = failure.is_none();

        for log in strays.iter() {
            log.core.close();
        }

        let mut try_move = |log: &Log| {
            if matches!(disk.exists(&log.core.dir), Ok(false)) {
                // An earlier attempt or an operator has moved it.
                return true;
            }
            match self.inner.commit.reserve.spend_on(|| disk.rename(&log.core.dir, &target(log))) {
                Ok(()) => true,
                Err(error) => {
                    failure = Some(error);
                    false
                }
            }
        };
        let mut moved: Vec<_> =
            if is_ready { strays.extract_if(.., |log| try_move(log)).collect() } else { Vec::new() };
        if !moved.is_empty()
            && let Err(error) =
                [&dir, &all, self.path()].into_iter().try_for_each(|parent| disk.sync_dir(parent))
        {
            strays.append(&mut moved);
            failure = Some(error);
        }

        if let Some(log) = strays.first()
            && let Some(error) = failure
        {
            tracing::error!(
                log = %log.id(), logs = strays.len(), %error,
                "a stray replica can't be set aside: it stays unserved in its directory until it can"
            );
        }
        for log in &moved {
            tracing::warn!(
                log = %log.id(), dir = %target(log).display(),
                "a replica left the registry while this broker was away: it is set aside, and deleted in seven days"
            );
        }

        // The moves are durable, so neither this deletion nor its replay reaches the moved files.
        let deleted = self.delete(&moved);
        if deleted.is_err() {
            strays.append(&mut moved);
        }
        deleted
    }

    /// Deletes the stray replicas of these topics before their week is over. The caller knows that users have
    /// deleted the topics, so no old registry has merely forgotten them. Waits for the disk.
    pub fn delete_strays_of(&self, deleted: &[TopicId]) {
        let disk = self.inner.disk.as_ref();
        for dir in replica_dir::strays(disk, self.path()) {
            let Ok(Some(identity)) = ReplicaFile::read(disk, &dir) else { continue };
            if !identity.replica().is_some_and(|replica| deleted.contains(&replica.topic_id)) {
                continue;
            }
            match disk.remove_dir_all(&dir) {
                Ok(()) => tracing::info!(dir = %dir.display(), "a deleted topic's stray replica is removed"),
                Err(error) => {
                    tracing::warn!(%error, dir = %dir.display(), "a stray replica can't be removed; retrying")
                }
            }
        }
    }

    /// Deletes the stray replicas whose week is over. Waits for the disk.
    pub fn expire_strays(&self, now: Timestamp) {
        let disk = &self.inner.disk;
        let all = self.path().join(STRAYS);
        let oldest = now.raw().saturating_sub(KEPT_MS);
        let entries = disk.list(&all).unwrap_or_default().into_iter();
        for old in entries.filter(|entry| entry.name.parse().is_ok_and(|time: i64| time < oldest)) {
            let dir = all.join(old.name);
            match disk.remove_dir_all(&dir) {
                Ok(()) => tracing::info!(dir = %dir.display(), "stray replicas deleted"),
                Err(error) => {
                    tracing::warn!(%error, dir = %dir.display(), "stray replicas can't be deleted; retrying later")
                }
            }
        }
    }
}
