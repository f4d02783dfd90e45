//! Share sessions: the partitions that a member fetches from this broker. When a session or its connection
//! ends, the member's records are released at once. With key order, only a clean close releases the locks.
//!
//! A *claim* is one share group's state of one partition, while this broker leads the partition. A session
//! attaches to a claim for each partition that the session fetches.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::disk_health::DiskState;
use loggos_registry::clock;
use loggos_share::{MemberId, SessionEnd, Suspect, Uptime};
use parking_lot::Mutex;

use super::claim::{ClaimAttachment, LOST, SharePartitionClaim, ShareRequestError};
use super::{SharePartitionKey, SharePartitionManager, now};
use crate::partition::Partition;
use crate::partition::purgatory::FetchWatch;
use crate::partition::remote_log::cold::RemoteReadError;
use crate::planted::Bug;

/// A share session may list at most this many partitions more than this broker has replicas. That bounds the
/// memory for partitions that don't exist here.
const UNKNOWN_PARTITIONS_MAX: usize = 1000;

/// This broker's share sessions, by group and member.
pub(super) type ShareSessionCache = Mutex<HashMap<(GroupId, MemberId), Arc<ShareSession>>>;

#[derive(Default)]
struct Entry {
    claim: Option<ClaimAttachment>,
    /// Whether the client has removed this partition from the session. The entry stays only because the
    /// member may still hold records there, which must be released when the session ends.
    is_forgotten: bool,
    last_error: Option<ErrorCode>,
    /// Identifies the version of the group's configs with which the session last attached to this share
    /// partition. If the cluster metadata's `group_configs_read_at` differs, the session attaches again.
    configs_read_at: Option<u64>,
}

#[derive(Default)]
struct SessionState {
    /// The epoch of the last request.
    epoch: i32,
    has_ended: bool,
    entries: BTreeMap<SharePartitionKey, Entry>,
    /// Counts the fetches, to rotate the partition with which a fetch begins.
    turn: usize,
    /// The partition in which the member last acquired a suspected poison record, or found such a record next
    /// in line.
    suspect: Option<(SharePartitionKey, Suspect)>,
}

/// The partitions that one member of a share group fetches from this broker.
pub struct ShareSession {
    pub group: GroupId,
    pub member: MemberId,
    /// Notified when a partition may have records to acquire.
    pub watch: Arc<FetchWatch>,
    pub(super) opened_at: Uptime,
    state: Mutex<SessionState>,
}

/// Owned by a connection, and closes the share session when dropped.
pub struct ShareSessionGuard {
    shares: Arc<SharePartitionManager>,
    pub session: Arc<ShareSession>,
}

impl Drop for ShareSessionGuard {
    fn drop(&mut self) {
        // Decide whether the closed connection counts against the member's records as a failed delivery. It
        // doesn't if the broker is stopping, or has a hung disk or only failed disks, since the broker then
        // closes connections itself.
        let dirs = &self.shares.table.dirs().open;
        let is_own_doing = (self.shares.is_stopping.load(Ordering::Acquire)
            && !Bug::CountsOwnStop.is_planted())
            || dirs.iter().any(|dir| dir.state() == DiskState::Hung)
            || dirs.iter().all(|dir| dir.state() == DiskState::Failed);
        let end = if is_own_doing { SessionEnd::Revoked } else { SessionEnd::ConnectionLost };
        self.session.close(&self.shares.sessions, end);
    }
}

impl SharePartitionManager {
    /// Opens a share session. If the member's earlier session is replaced, the member keeps its locks.
    pub fn open_session(
        self: &Arc<Self>,
        group: GroupId,
        member: MemberId,
    ) -> Result<ShareSessionGuard, ShareRequestError> {
        let key = (group.clone(), member.clone());
        let limit = self.table.configs().group_share_max_share_sessions;
        let mut sessions = self.sessions.lock();
        if sessions.len() >= limit && !sessions.contains_key(&key) {
            let message =
                format!("this broker has {limit} share sessions; see group.share.max.share.sessions");
            return Err(ShareRequestError::new(ErrorCode::SHARE_SESSION_LIMIT_REACHED, message));
        }

        // Take over the partitions of the member's old session, but marked as forgotten. The new session then
        // fetches only the partitions that it names, and still releases the records from the old session when
        // it ends.
        let replaced = sessions.get(&key);
        let suspect = replaced.and_then(|replaced| replaced.state.lock().suspect);
        let mut entries = replaced.map(|replaced| replaced.end()).unwrap_or_default();
        entries.values_mut().for_each(|entry| entry.is_forgotten = true);
        let state = Mutex::new(SessionState { entries, suspect, ..SessionState::default() });
        let session = Arc::new(ShareSession {
            group,
            member,
            watch: Arc::default(),
            opened_at: now().monotonic,
            state,
        });
        sessions.insert(key, Arc::clone(&session));
        Ok(ShareSessionGuard { shares: Arc::clone(self), session })
    }

    /// Looks up a request's share session, and checks that `epoch` is the session's next epoch or -1.
    pub(crate) fn resume_session(
        &self,
        group: GroupId,
        member: MemberId,
        epoch: i32,
    ) -> Result<Arc<ShareSession>, ErrorCode> {
        let session = self.sessions.lock().get(&(group, member)).cloned();
        let session = session.ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;

        let mut state = session.state.lock();
        if epoch != -1 && epoch != state.epoch.checked_add(1).unwrap_or(1) {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        state.epoch = epoch;
        drop(state);
        Ok(session)
    }

    pub(crate) fn close_session(&self, session: &Arc<ShareSession>) {
        let held_several_partitions = session.held_partitions().nth(1).is_some();
        session.close(&self.sessions, SessionEnd::Closed { held_several_partitions });
    }

    /// Adds partitions to a session and removes others.
    pub fn update_session(
        &self,
        session: &ShareSession,
        added: impl Iterator<Item = SharePartitionKey>,
        forgotten: impl Iterator<Item = SharePartitionKey>,
    ) -> Result<(), ShareRequestError> {
        let entries = &mut session.state.lock().entries;
        let mut limit = None;
        for key in added {
            if entries.len() >= UNKNOWN_PARTITIONS_MAX
                && !entries.contains_key(&key)
                && entries.len()
                    >= *limit.get_or_insert_with(|| {
                        self.table.view().replica_counts.get(&self.table.me()).map_or(0, |counts| counts.all)
                            + UNKNOWN_PARTITIONS_MAX
                    })
            {
                let message = "the session names too many partitions that this broker doesn't have";
                return Err(ShareRequestError::new(ErrorCode::INVALID_REQUEST, message));
            }

            let entry = entries.entry(key).or_default();
            if std::mem::take(&mut entry.is_forgotten)
                && let Some(ClaimAttachment { claim, .. }) = &entry.claim
            {
                entry.claim = Some(session.attach(Arc::clone(claim)));
            }
        }

        for key in forgotten {
            entries.entry(key).and_modify(|entry| entry.is_forgotten = true);
        }
        entries.retain(|_, Entry { claim, is_forgotten, .. }| {
            if !*is_forgotten {
                return true;
            }
            let Some(ClaimAttachment { claim, .. }) = claim.as_ref() else { return false };
            claim.partition.unwatch(&session.watch, 0);
            claim.is_current() && !claim.is_idle()
        });
        Ok(())
    }

    /// Returns the share partition (claim) from which `session` may acquire records now, or `Pending` if the
    /// fetch has to wait. Requires this broker's lease on its leaderships, or else a replaced leader would
    /// keep delivering records that were already acknowledged to its successor.
    pub(super) fn ready_claim(
        &self,
        session: &ShareSession,
        partition: &Arc<Partition>,
    ) -> Result<Arc<SharePartitionClaim>, RemoteReadError> {
        // Deliver nothing while the group is paused. Its offsets may be reset during a pause, while its
        // members keep their sessions, and the loaded state notices a reset only when its next registry write
        // fails. So after any change of the group's configs, such as the end of a pause, the session attaches
        // again below, which forces such a write.
        let view = self.table.view();
        if view.group_paused_until(&session.group, clock::now).is_some() {
            return Err(RemoteReadError::Pending);
        }
        let configs_read_at = view.group_configs_read_at.get(&session.group).copied();

        let mut state = session.state.lock();
        let entry =
            state.entries.get_mut(&(partition.topic_id(), partition.id())).ok_or(RemoteReadError::Pending)?;
        let is_usable = |claim: &SharePartitionClaim| {
            !claim.has_ended() && claim.partition.leader.check_leased(claim.epoch()).is_ok()
        };
        let is_attached = entry.claim.as_ref().is_some_and(|attached| is_usable(&attached.claim));
        if !is_attached || entry.configs_read_at != configs_read_at {
            let claim = self.claim(&session.group, partition)?;
            entry.claim = Some(session.attach(claim));
            entry.configs_read_at = configs_read_at;
        }

        let ClaimAttachment { claim, sequence } = entry.claim.as_ref().ok_or(RemoteReadError::Pending)?;

        // Deliver only after the registry write that attaching has requested. Its success shows that the
        // group's offsets were not reset before this session attached. With `LOST`, the in-memory state was
        // dropped, and the next call loads it again.
        match claim.durable() {
            Ok(durable) if durable >= *sequence => Ok(Arc::clone(claim)),
            Ok(_) | Err(LOST) => Err(RemoteReadError::Pending),
            Err(code) => Err(code.into()),
        }
    }
}

impl ShareSession {
    /// The session's partitions, rotated at each call so that no partition starves.
    pub fn partitions(&self) -> Vec<SharePartitionKey> {
        let mut state = self.state.lock();
        let mut keys: Vec<_> =
            state.entries.iter().filter(|(_, entry)| !entry.is_forgotten).map(|(key, _)| *key).collect();
        state.turn = state.turn.wrapping_add(1);
        let first = state.turn.checked_rem(keys.len()).unwrap_or(0);
        keys.rotate_left(first);

        // If a suspected poison record is next in a partition, put that partition first. Only a member that
        // holds no other record may get such a record, which would never happen if other partitions were
        // served first.
        if let Some((suspects_key, Suspect::Next)) = state.suspect {
            keys.sort_by_key(|key| *key != suspects_key);
        }
        keys
    }

    /// Records whether a fetch from `claim` has acquired a suspected poison record, or found such a record
    /// next in line.
    pub(super) fn note_suspect(&self, claim: &SharePartitionClaim, suspect: Option<Suspect>) {
        let key = (claim.partition.topic_id(), claim.partition.id());
        let mut state = self.state.lock();
        match suspect {
            Some(suspect) => state.suspect = Some((key, suspect)),
            None => _ = state.suspect.take_if(|(noted, _)| *noted == key),
        }
    }

    /// Whether the member still holds the suspected poison record that it acquired.
    pub(super) fn holds_suspect(&self) -> bool {
        let Some((_, Suspect::Taken)) = self.state.lock().suspect else { return false };

        // If the member holds any record, that is the suspected poison record: the member held nothing when
        // it acquired that record, and has been given nothing since.
        let holds_suspect = self.holds_records();
        if !holds_suspect {
            self.state.lock().suspect = None;
        }
        holds_suspect
    }

    /// Whether the member holds a record of any partition of this broker.
    pub(super) fn holds_records(&self) -> bool {
        self.held_partitions().next().is_some()
    }

    /// The share partitions in which the member holds an acquired record.
    fn held_partitions(&self) -> impl Iterator<Item = Arc<SharePartitionClaim>> {
        let claim_of = |entry: &Entry| entry.claim.as_ref().map(|attached| Arc::clone(&attached.claim));
        let claims = Vec::from_iter(self.state.lock().entries.values().filter_map(claim_of));
        claims.into_iter().filter(|claim| claim.change(|state| state.is_holder(&self.member)) == Ok(true))
    }

    /// Records a partition's error or success. Returns whether `error` is an error that differs from the last
    /// result.
    pub fn is_new_error(&self, key: SharePartitionKey, error: Option<ErrorCode>) -> bool {
        let mut state = self.state.lock();
        let last =
            state.entries.get_mut(&key).and_then(|entry| std::mem::replace(&mut entry.last_error, error));
        error.is_some() && error != last
    }

    pub fn has_ended(&self) -> bool {
        self.state.lock().has_ended
    }

    fn attach(&self, claim: Arc<SharePartitionClaim>) -> ClaimAttachment {
        // Register to be woken by new records, replacing any earlier registration. The token that would
        // identify the partition is always 0, since a woken share fetch checks all its partitions.
        claim.partition.unwatch(&self.watch, 0);
        claim.partition.watch(&self.watch, 0, false);
        claim.attach(&self.watch)
    }

    /// Marks the session as ended, wakes its waiting fetch, and returns its partitions.
    fn end(&self) -> BTreeMap<SharePartitionKey, Entry> {
        let mut state = self.state.lock();
        state.has_ended = true;
        self.watch.advanced(0);
        std::mem::take(&mut state.entries)
    }

    fn close(self: &Arc<Self>, sessions: &ShareSessionCache, end: SessionEnd) {
        let key = (self.group.clone(), self.member.clone());
        let mut sessions = sessions.lock();
        if sessions.get(&key).is_some_and(|current| Arc::ptr_eq(current, self)) {
            sessions.remove(&key);
        }

        // Release the member's records while `sessions` is still locked. The member then can't open a new
        // session meanwhile, whose records this would release too.
        for attached in self.end().into_values().filter_map(|entry| entry.claim) {
            // This fails only if the share partition's state is still loading or was dropped, and then the
            // member holds no record there.
            let _ = attached.claim.change(|state| state.release_all(&self.member, end, now()));
        }
    }
}
