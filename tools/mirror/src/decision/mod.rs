//! Decides whether a topic is mirrored, and who may write its copy. Pure.
//!
//! A cluster stores an *origin* for each copy that it holds: the clusters that the topic has passed, the ids
//! of original and copy, and whether the copy was fenced against producers. `theirs` is the source's origin,
//! if the source's topic is itself a copy, and `ours` is the target's. After a way back both exist, and the
//! topic with more `reversals` is the copy.
//!
//! A *fenced* topic has `loggos.append.offsets=given`, and takes batches only at offsets that the writer
//! gives, which no producer does. The topic is *opened* when an operator sets `assigned` again. On the *way
//! back*, an opened copy's new records are appended to its original, but only if the original is a prefix of
//! the copy. `--reverse` leaves the original fenced. `--once` alone *borrows* the original: the fence is
//! lifted when the run ends.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use loggos_protocol::ids::Offset;

use crate::origin::Origin;
use crate::recreated::TopicIds;

/// What a pass knows about a topic of the source, and about the topic of that name in the target: the *copy*.
#[derive(Clone, Debug)]
pub struct Facts<'a> {
    pub options: Options,
    pub source_cluster: &'a str,
    pub target_cluster: &'a str,
    /// The ids that both topics have now.
    pub ids: TopicIds,
    pub source_partitions: usize,
    pub copy: Option<Shape>,
    pub theirs: Option<&'a Origin>,
    pub ours: Option<&'a Origin>,
    /// Whether this run is writing the copy already.
    pub is_copying: bool,
    /// Absent until [`Action::ReadConfigs`] asks for them.
    pub fences: Option<Fences>,
    /// For each partition of the source. Absent until [`Action::Compare`] asks for them.
    pub comparisons: Option<Vec<Comparison>>,
}

/// The run's `--reverse`, `--once` and `--groups`.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub reverse: bool,
    pub once: bool,
    pub has_groups: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub partitions: usize,
    pub has_records: bool,
}

/// A topic's `loggos.append.offsets`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// `given`: only a mirror can write.
    Set,
    /// `assigned`: producers can write.
    Lifted,
    /// The cluster has no such config, as Apache Kafka.
    Unsupported,
}

#[derive(Clone, Copy, Debug)]
pub struct Fences {
    pub source: Fence,
    pub copy: Fence,
}

/// A partition beside its copy.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    /// Whether both have the same records before their common end.
    pub is_same: bool,
    pub source_end: Offset,
    pub copy_end: Offset,
}

impl Comparison {
    fn copy_lacks_records(&self) -> bool {
        !self.is_same || self.source_end > self.copy_end
    }

    fn source_lacks_records(&self) -> bool {
        !self.is_same || self.copy_end > self.source_end
    }
}

/// What a run remembers about a topic between its passes. A kill loses all of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// Whether the topic was found fit to go back to its original.
    pub is_returning: bool,
    /// Whether the run must lift the original's fence at its end. That duty can come from a killed run, and
    /// so does not depend on `is_returning`.
    pub is_borrowed: bool,
    /// Whether the copy was found with records and without an origin.
    has_expired_origin: bool,
    /// How many partitions the copy of an earlier run had, before this run added any.
    inherited_partitions: Option<usize>,
}

/// What the mirror does next. An index is that of [`Facts::comparisons`].
#[derive(Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Read [`Facts::fences`], and decide again.
    ReadConfigs,
    /// Read [`Facts::comparisons`], and decide again.
    Compare,

    /// Create the copy, with a fence.
    Create,
    /// Keep the producers out of the original, before anything is copied back.
    FenceOriginal,
    /// Give the copy the source's partitions.
    Grow,
    /// Wait for the next pass.
    ReadOriginsAgain,
    /// Write the copy. No other action allows that.
    Copy(Box<Lineage<'a>>),

    /// The topic has come from the target, and has nothing to bring back.
    LeaveOriginal,
    /// The copy was opened for producers, and these partitions lack records of the source.
    LeaveOpened { incomplete: Vec<usize> },
    /// The copy, which has this origin, is of another topic by the same name.
    Recreated(&'a Origin),
    /// `--reverse` finds no original to go back to.
    NoOriginal,
    /// The topic has records to bring back, and the user has not asked for that.
    NeedsReverse,
    /// This partition and its original each have records that the other lacks.
    Forked { index: usize },
}

/// Where a copy comes from.
#[derive(Debug, PartialEq, Eq)]
pub struct Lineage<'a> {
    /// The origin to store, without configs and without the fields of single partitions.
    pub origin: Origin,
    /// The source's configs at the last run, in either direction.
    pub last_configs: Option<&'a BTreeMap<String, String>>,
}

/// The next action, and what the run remembers from now on, also if that action fails.
pub fn decide<'a>(facts: &Facts<'a>, mut run: Run) -> (Run, Action<'a>) {
    let action = next_action(facts, &mut run);

    assert!(!(run.is_borrowed && facts.options.reverse), "--reverse leaves the original fenced");
    if action == Action::FenceOriginal {
        assert!(run.is_returning, "only the way back keeps producers out");
        assert!(
            run.is_borrowed || facts.options.reverse,
            "a fence stays only if the user has asked for that"
        );
    }
    if matches!(action, Action::Copy(_)) {
        let is_whole = facts.copy.is_some_and(|copy| copy.partitions >= facts.source_partitions);
        assert!(is_whole, "a copy has all partitions before it is written");
    }
    (run, action)
}

fn next_action<'a>(facts: &Facts<'a>, run: &mut Run) -> Action<'a> {
    let returning = facts.theirs.filter(|origin| origin.has_passed(facts.target_cluster));
    if let Some(action) = check_identity(facts, returning) {
        return action;
    }

    let Some(fences) = facts.fences else { return Action::ReadConfigs };
    let Some(copy) = facts.copy else {
        run.has_expired_origin = false;
        return Action::Create;
    };

    // An original that has never been this topic's copy has no origin that counts here.
    let ours = facts.ours.filter(|ours| returning.is_none_or(|theirs| ours.reversals > theirs.reversals));
    let origins = Origins { returning, ours };
    let was_fenced = ours.is_some_and(|ours| ours.fenced == Some(true));

    // Somebody has lifted the copy's fence, so producers may write there, and the mirror writes no more.
    if was_fenced && fences.copy == Fence::Lifted {
        return leave_opened(facts);
    }

    // Origins expire, so `--reverse` doesn't depend on them.
    let is_way_back = !was_fenced && (returning.is_some() || (facts.options.reverse && ours.is_none()));
    if is_way_back && let Some(action) = prepare_way_back(facts, fences, origins, run) {
        return action;
    }

    // By default, origins expire just when retention begins to delete. The copy's records then show that
    // this is no first run. The next pass reads the origins again, since another mirror's first run may
    // have stored them just after this pass has looked.
    let is_new_to_run = !facts.is_copying && !run.has_expired_origin && !run.is_returning;
    if is_new_to_run && ours.is_none() && fences.copy != Fence::Lifted && copy.has_records {
        run.has_expired_origin = true;
        return Action::ReadOriginsAgain;
    }

    let initial_partitions = match ours.map(|ours| ours.initial_partitions) {
        // Where the first run began is unknown, so each partition counts from offset 0.
        None if run.has_expired_origin => 0,
        None => facts.source_partitions,
        Some(Some(stored)) => stored,
        Some(None) => *run.inherited_partitions.get_or_insert(copy.partitions),
    };
    if copy.partitions < facts.source_partitions {
        return Action::Grow;
    }

    let origin = Origin {
        clusters: facts
            .theirs
            .cloned()
            .unwrap_or_default()
            .through(facts.source_cluster, facts.target_cluster),
        ids: facts.ids.clone(),
        fenced: Some(fences.copy == Fence::Set && !run.is_borrowed),
        reversals: origins.reversals(run),
        initial_partitions: Some(initial_partitions),
        refuses_fillers: fences.copy != Fence::Unsupported && ours.is_none_or(|ours| ours.refuses_fillers),
        ..Origin::default()
    };
    let last_configs = ours.or(returning).and_then(|origin| origin.configs.as_ref());
    Action::Copy(Box::new(Lineage { origin, last_configs }))
}

/// The origins that say which of the two topics is the copy.
#[derive(Clone, Copy)]
struct Origins<'a> {
    /// The source's origin, if the topic has been in the target before.
    returning: Option<&'a Origin>,
    /// The target's origin, unless `returning` is newer.
    ours: Option<&'a Origin>,
}

impl Origins<'_> {
    fn reversals(self, run: &Run) -> u32 {
        match (self.returning, self.ours) {
            (Some(theirs), _) => theirs.reversals.saturating_add(1),
            (None, Some(ours)) => ours.reversals,
            // The source's origin may have expired. The target must still count as a former original.
            (None, None) => u32::from(run.is_returning),
        }
    }
}

/// The action if the origins show that the two topics don't belong together.
fn check_identity<'a>(facts: &Facts<'a>, returning: Option<&Origin>) -> Option<Action<'a>> {
    let Some(theirs) = returning else {
        let of_another_topic = facts.ours.filter(|ours| !ours.ids.is_source(facts.ids.source.as_deref()));
        return of_another_topic.map(Action::Recreated);
    };

    // A topic that has been in the target before may only go straight back to its original.
    let has_original = theirs.came_from(facts.target_cluster)
        && facts.copy.is_some()
        && theirs.ids.is_source(facts.ids.target.as_deref());
    match (has_original, facts.options.reverse) {
        (true, _) => None,
        (false, true) => Some(Action::NoOriginal),
        (false, false) => Some(Action::LeaveOriginal),
    }
}

fn leave_opened<'a>(facts: &Facts<'a>) -> Action<'a> {
    let Some(comparisons) = &facts.comparisons else { return Action::Compare };
    let incomplete = (0..comparisons.len()).filter(|index| comparisons[*index].copy_lacks_records());
    Action::LeaveOpened { incomplete: incomplete.collect() }
}

/// The action that must precede the way back, or that rules it out. `None` once the original may be written.
fn prepare_way_back<'a>(
    facts: &Facts<'a>,
    fences: Fences,
    origins: Origins<'_>,
    run: &mut Run,
) -> Option<Action<'a>> {
    // A borrowing run stores an origin without a fence. If the original has a fence nevertheless, that run
    // was killed before it could lift the fence, and this run takes over that duty.
    if !facts.options.reverse && fences.copy == Fence::Set && origins.ours.is_some() {
        run.is_borrowed = true;
    }

    if !run.is_returning {
        // Applications may have used the source's topic if that is a copy whose fence was lifted.
        let was_opened = fences.source == Fence::Lifted
            && origins.returning.is_some_and(|theirs| theirs.fenced != Some(false));
        if let Some(action) = check_way_back(facts, was_opened, run.is_borrowed) {
            return Some(action);
        }
        run.is_returning = true;
    }

    // The fence keeps out no record that the source lacks, because the original was a prefix of the source. A
    // later pass compares the original's end again, which shows a producer's write in between.
    if fences.copy == Fence::Lifted {
        run.is_borrowed = !facts.options.reverse;
        return Some(Action::FenceOriginal);
    }
    None
}

/// `None` if the topic goes back to its original. A mere copy never has a record that its original lacks, so
/// mirrors in both directions leave such a copy alone.
fn check_way_back<'a>(facts: &Facts<'a>, was_opened: bool, is_borrowed: bool) -> Option<Action<'a>> {
    let Options { reverse, once, has_groups } = facts.options;
    let Some(comparisons) = &facts.comparisons else { return Some(Action::Compare) };
    assert_eq!(comparisons.len(), facts.source_partitions, "every partition is compared");

    let has_news = comparisons.iter().any(Comparison::copy_lacks_records);
    // Appending to an original with records of its own can't make the two topics equal.
    let fork = comparisons.iter().position(Comparison::source_lacks_records);
    // Even without new records, groups may have moved on.
    let has_offsets_to_return = once && was_opened && has_groups;

    match fork {
        Some(index) if reverse || has_news => Some(Action::Forked { index }),
        // The source's topic merely lags behind its original.
        Some(_) => Some(Action::LeaveOriginal),
        // An endless run would keep the original's producers out, so the user must ask for that.
        None if has_news && !reverse && !once => Some(Action::NeedsReverse),
        None if reverse || has_news || is_borrowed || has_offsets_to_return => None,
        None => Some(Action::LeaveOriginal),
    }
}
