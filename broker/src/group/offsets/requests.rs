//! Offset commits and fetches: checks by the group's machine, the committer behind them, expiry. The other
//! half of [`Groups`]; called by the handlers of offsets and by `upkeep`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{Generation, GroupId, MemberId, Timestamp, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::record::Record;
use loggos_registry::{Place, RegistryError, clock};
use tokio::sync::oneshot;

use super::committed::{Committed, Offsets};
use super::presence::Presence;
use crate::group::classic::state::Phase;
use crate::group::event::Caller;
use crate::group::member_run;
use crate::group::ownership::table::{Entered, Groups, code_of};
use crate::group::record::Change;
use crate::metadata::View;

loggos_metrics::declare! {
    GROUP_COMMITS_REFUSED_TOTAL: Counter(Count) = "loggos_group_commits_refused_total",
        "Commits of offsets that were refused";
}

/// A commit that says nothing new is written only when the one that stands is older than this.
const REFRESH_AFTER_MS: i64 = 60 * 60 * 1000;
/// How long a fetch of offsets waits for commits that are on their way.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A commit that no later one can overtake.
pub(crate) struct AcceptedCommit {
    stale: BTreeSet<Place>,
    /// `None` if there is nothing to write.
    written: Option<oneshot::Receiver<Result<(), ErrorCode>>>,
}

impl AcceptedCommit {
    /// Waits for the write, and returns as [`Groups::commit`].
    pub(crate) async fn durable(self) -> Result<BTreeSet<Place>, ErrorCode> {
        if let Some(written) = self.written {
            written.await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)??;
        }
        Ok(self.stale)
    }
}

impl Groups {
    /// Commits offsets for a member, or for a consumer without a group; returns when they are durable. Gives the
    /// partitions that were left out because the member's epoch is stale for them.
    ///
    /// A commit may take the group back: somebody wants to read again. But it may also be one that its client gave up
    /// long ago, and that lay in a socket while the same member committed more elsewhere: nothing in the request tells
    /// the two apart. So only a client that still waits for the answer takes a group back.
    ///
    /// # Errors
    /// The group's refusal, or the registry's; `INVALID_COMMIT_OFFSET_SIZE` when this cluster holds as many offsets
    /// as it may; `REQUEST_TIMED_OUT`, which nobody hears, for a commit that comes too late.
    pub async fn commit(
        &self,
        id: &GroupId,
        caller: &Caller,
        presence: Presence,
        offsets: Offsets,
    ) -> Result<BTreeSet<Place>, ErrorCode> {
        self.accept_commit(id, caller, presence, offsets).await?.durable().await
    }

    /// The first half of [`Groups::commit`]: validates the commit and queues it.
    pub(crate) async fn accept_commit(
        &self,
        id: &GroupId,
        caller: &Caller,
        presence: Presence,
        offsets: Offsets,
    ) -> Result<AcceptedCommit, ErrorCode> {
        let mut stale = BTreeSet::new();
        let group = match self.enter(id).await {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) if caller.generation.raw() < 0 => {
                Box::pin(self.reset_member_run(id, &presence, offsets)).await?;
                return Ok(AcceptedCommit { stale, written: None });
            }
            entered => entered?,
        };
        let (mut group, mut fresh) = check_commit(group, caller, offsets, &mut stale)?;
        if group.committed.would_go_back(&fresh) {
            drop(group);
            if !presence.is_lasting().await {
                tracing::info!(group = %id, member = %caller.member, "dropped a stale offset commit of a disconnected client");
                return Err(ErrorCode::REQUEST_TIMED_OUT);
            }
            (group, fresh) = check_commit(self.enter(id).await?, caller, fresh, &mut stale)?;
        }
        if fresh.is_empty() {
            return Ok(AcceptedCommit { stale, written: None });
        }
        self.has_room(&group.committed, &fresh)?;
        self.make_sure_it_exists(&mut group).await?;
        let changes = fresh.into_iter().map(|(place, record)| (place, Some(record)));
        let answer = self.committer.submit(id, &group.committed, changes.collect())?;
        // An accepted commit is written even if the group changes meanwhile, so release the lock.
        Ok(AcceptedCommit { stale, written: Some(answer) })
    }

    /// Sets the offsets of a member-run group that has no members.
    async fn reset_member_run(
        &self,
        id: &GroupId,
        presence: &Presence,
        offsets: Offsets,
    ) -> Result<(), ErrorCode> {
        if !presence.is_lasting().await {
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }
        let changes = offsets.into_iter().map(|(place, record)| (place, Some(record.to_bytes())));
        let written = self.store.change_member_run_offsets(id, changes.collect()).await;
        written.map_err(|error| member_run_code(&error, ErrorCode::UNKNOWN_MEMBER_ID))
    }

    /// A group of consumers that only commit has no generations; its node is made with the first commit.
    pub(super) async fn make_sure_it_exists(&self, group: &mut Entered) -> Result<(), ErrorCode> {
        if group.nodes.exist() {
            return Ok(());
        }
        let change = Change { head: group.machine.head(), members: Default::default() };
        Box::pin(self.keep(group, change)).await.map_err(|error| code_of(&error))
    }

    /// The registry is in every server's memory: what it holds is bounded, each broker having its share.
    pub(super) fn has_room(&self, committed: &Committed, fresh: &Offsets) -> Result<(), ErrorCode> {
        let added = fresh.keys().filter(|place| !committed.contains(place)).count();
        if added == 0 {
            return Ok(());
        }
        let limit = (self.configs)().loggos_group_offsets_max;
        let share = limit / self.metadata.view().brokers.len().max(1);
        let held = self.held.load(Ordering::Relaxed);
        if held + added <= share {
            return Ok(());
        }
        GROUP_COMMITS_REFUSED_TOTAL.increment(1);
        Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE)
    }

    /// A group's committed offsets, of existing topics. A caller with a member id must be current (KIP-848).
    ///
    /// # Errors
    /// As [`Groups::ask`].
    pub async fn committed(
        &self,
        id: &GroupId,
        caller: Option<(MemberId, Generation)>,
    ) -> Result<Offsets, ErrorCode> {
        let mut offsets = self.stored_offsets(id, caller).await?;
        offsets.retain(|_, record| record.is_committed());
        Ok(offsets)
    }

    /// The same, including the partitions that have only pending offsets.
    pub(crate) async fn stored_offsets(
        &self,
        id: &GroupId,
        caller: Option<(MemberId, Generation)>,
    ) -> Result<Offsets, ErrorCode> {
        let view = self.metadata.view();
        let group = match self.enter(id).await {
            Ok(group) => group,
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) if caller.is_none() => {
                // Its members run it: anybody may see where they are.
                let seen = self.store.see_group(id).await.map_err(|error| code_of(&error))?;
                let offsets = member_run::offsets(&seen).into_iter();
                return Ok(offsets.filter(|(place, record)| is_current(&view, place, record)).collect());
            }
            Err(code) => return Err(code),
        };
        if let Some((member, epoch)) = caller {
            group.machine.may_fetch(&member, epoch).ok()?;
        }
        let committed = Arc::clone(&group.committed);
        drop(group);
        // A partition's new owner must see the last owner's commit, even if that is still in flight.
        self.await_accepted(&committed).await?;
        let offsets = committed.offsets();
        self.be_sure(id, &committed).await?;
        Ok(offsets.into_iter().filter(|(place, record)| is_current(&view, place, record)).collect())
    }

    /// Waits for the commits accepted so far, but not for later ones: a busy group always has some in flight.
    async fn await_accepted(&self, committed: &Committed) -> Result<(), ErrorCode> {
        if committed.is_quiet() {
            return Ok(());
        }
        let barrier = tokio::time::timeout(SETTLE_TIMEOUT, self.committer.barrier());
        barrier.await.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    /// Verifies that no other broker has claimed the group since: it may have accepted newer commits, even if
    /// our view still names us. An answer that writes nothing is fenced by nothing else.
    pub(super) async fn be_sure(&self, id: &GroupId, committed: &Arc<Committed>) -> Result<(), ErrorCode> {
        let before = committed.fence.version();
        let stands = self.store.group_version(id).await.map_err(|error| code_of(&error))?;
        // A group without a node has no offsets, whoever runs it, and may leave our memory at any moment.
        if before.is_none() && stands.is_none() {
            return Ok(());
        }
        // In between our own rebalances may have moved it.
        if !committed.is_unsure() && stands >= before && stands <= committed.fence.version() {
            return Ok(());
        }
        // Or one of them is under way, written and not yet answered: it has ended when the group is free.
        let group = self.enter(id).await?;
        let is_same = Arc::ptr_eq(&group.committed, committed);
        if is_same && stands >= before && stands <= committed.fence.version() {
            return Ok(());
        }
        committed.doubt();
        Err(ErrorCode::NOT_COORDINATOR)
    }

    /// Forgets offsets of partitions, where nobody reads the topic.
    ///
    /// # Errors
    /// For each partition; `GROUP_ID_NOT_FOUND` and `NON_EMPTY_GROUP` for all.
    pub async fn delete_offsets(
        &self,
        id: &GroupId,
        places: &[Place],
    ) -> Result<Vec<Result<(), ErrorCode>>, ErrorCode> {
        let group = match self.enter(id).await {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => {
                let changes = places.iter().map(|place| (place.clone(), None));
                let deleted = self.store.change_member_run_offsets(id, changes.collect()).await;
                deleted.map_err(|error| member_run_code(&error, ErrorCode::NON_EMPTY_GROUP))?;
                return Ok(vec![Ok(()); places.len()]);
            }
            entered => entered?,
        };
        if !group.nodes.exist() {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        let Some(read) = group.machine.topics_read() else { return Err(ErrorCode::NON_EMPTY_GROUP) };
        let outcomes: Vec<Result<(), ErrorCode>> = places
            .iter()
            .map(
                |(topic, _)| {
                    if read.contains(topic) { Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC) } else { Ok(()) }
                },
            )
            .collect();
        let doomed = places.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
        let doomed: BTreeSet<Place> = doomed.map(|(place, _)| place.clone()).collect();
        self.forget(id, &group.committed, doomed).await?;
        Ok(outcomes)
    }

    /// Removes a group that has no members, with its offsets.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`, `NON_EMPTY_GROUP`; the registry's.
    pub async fn delete(&self, id: &GroupId) -> Result<(), ErrorCode> {
        match self.remove(id, |_| true).await {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => {
                let deleted = self.store.delete_member_run_group(id).await;
                deleted.map_err(|error| member_run_code(&error, ErrorCode::NON_EMPTY_GROUP))
            }
            removed => removed,
        }
    }

    /// The same, if what it has committed in the end, when nothing more is on its way, is as `wanted` says.
    pub(crate) async fn remove(&self, id: &GroupId, wanted: fn(&Committed) -> bool) -> Result<(), ErrorCode> {
        let mut group = self.enter(id).await?;
        if !group.nodes.exist() {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        if !group.machine.is_empty() {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }
        let committed = Arc::clone(&group.committed);
        self.await_accepted(&committed).await?;
        if !wanted(&committed) {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }
        let deleted = self.store.delete_group(&mut group.nodes).await;
        committed.doubt();
        group.forget();
        deleted.map_err(|error| code_of(&error))
    }

    /// Removes offsets, and waits until they are gone.
    pub(crate) async fn forget(
        &self,
        id: &GroupId,
        committed: &Arc<Committed>,
        doomed: BTreeSet<Place>,
    ) -> Result<(), ErrorCode> {
        if doomed.is_empty() {
            return Ok(());
        }
        let changes = doomed.into_iter().map(|place| (place, None)).collect();
        let answer = self.committer.submit(id, committed, changes)?;
        answer.await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?
    }

    /// Offsets that nobody has needed for `offsets.retention.minutes`: those of an empty group, and in a stable one those of
    /// topics that no member subscribes to.
    pub(crate) fn expired(&self, group: &Entered, now: Timestamp) -> BTreeSet<Place> {
        let minutes = (self.configs)().offsets_retention_minutes;
        let oldest = now.raw().saturating_sub(minutes.saturating_mul(60_000));
        let is_due = if group.machine.is_empty() {
            group.head.empty_since.is_some_and(|since| since.raw() <= oldest)
        } else {
            group.machine.phase() == Phase::Stable.name()
        };
        let Some(read) = group.machine.topics_read().filter(|_| is_due) else { return BTreeSet::new() };
        let is_old = |record: OffsetRecord| record.timestamp.raw() <= oldest && record.pending().is_empty();
        let places = group.committed.offsets().into_keys();
        places
            .filter(|place| !read.contains(&place.0) && group.committed.latest(place).is_some_and(is_old))
            .collect()
    }

    /// The commit's time.
    pub fn now() -> Timestamp {
        clock::now()
    }
}

/// The group, if the caller may commit now, and those of the offsets that are new.
fn check_commit(
    mut group: Entered,
    caller: &Caller,
    mut offsets: Offsets,
    stale: &mut BTreeSet<Place>,
) -> Result<(Entered, Offsets), ErrorCode> {
    if !group.nodes.exist() && caller.generation.raw() >= 0 && group.machine.is_empty() {
        return Err(ErrorCode::ILLEGAL_GENERATION);
    }
    match group.machine.may_commit(Instant::now(), caller) {
        ErrorCode::STALE_MEMBER_EPOCH => {
            let lost = offsets.extract_if(.., |place, _| !group.machine.has_held(caller, place));
            stale.extend(lost.map(|(place, _)| place));
        }
        code => code.ok()?,
    }
    let fresh = fresh(&group.committed, offsets);
    Ok((group, fresh))
}

/// The error for a failed change of a member-run group.
fn member_run_code(error: &RegistryError, has_members: ErrorCode) -> ErrorCode {
    if matches!(error.root(), RegistryError::NotEmpty) { has_members } else { code_of(error) }
}

/// The offsets that aren't committed already.
fn fresh(committed: &Committed, mut offsets: Offsets) -> Offsets {
    let is_fresh = |place: &Place, record: &OffsetRecord| {
        committed.get(place).is_none_or(|kept| {
            !kept.says_the_same(record) || record.timestamp.raw() - kept.timestamp.raw() > REFRESH_AFTER_MS
        })
    };
    // While commits are in flight, the stored offset may not be the latest.
    if committed.is_quiet() {
        offsets.retain(|place, record| is_fresh(place, record));
    }
    offsets
}

/// Whether the topic is there, and the one that was meant.
pub(crate) fn is_current(view: &View, place: &Place, record: &OffsetRecord) -> bool {
    view.topics.get(&place.0).is_some_and(|topic| record.is_of(topic.id))
}

/// Topics with committed offsets that the view lacks, or has under another id.
pub(crate) fn strange(view: &View, offsets: &Offsets) -> BTreeSet<TopicName> {
    let strange = offsets.iter().filter(|(place, record)| !is_current(view, place, record));
    strange.map(|(place, _)| place.0.clone()).collect()
}
