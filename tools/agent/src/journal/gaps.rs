//! Finds the entries that journald has deleted unread. `journalctl` skips them without a word. Pure.
//!
//! journald numbers the entries of all its files in one sequence, and deletes whole files. It may keep a
//! user's file and delete the system's, so entries can be missing behind one that is still there. In the
//! machine's whole journal, a hole in the numbers of one boot is therefore a loss.
//!
//! A single missing number far from other holes is none. journald numbers an entry before it knows that the
//! file has room, and after a rotation writes that entry again under the next number.
//!
//! A part of a journal has holes by nature. There, each run of `journalctl` begins at the last entry that was
//! read, and only the absence of that entry shows a loss.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::cursor;

/// After a jump in the numbers of a part has proved harmless, further ones are trusted for this long.
const JUMPS_TRUSTED_FOR: Duration = Duration::from_secs(60);
/// Entries of one moment in different files can come out of order. A longer step back is a new numbering.
const REORDER_LIMIT: u64 = 64;
/// Holes that are fewer numbers apart are too close to come from two rotations.
const ROTATION_DISTANCE: u64 = 64;
/// A follower that reads entries within this time has not been overtaken by a deletion.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(5);

/// What to do with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Take,
    /// An earlier run has read it.
    Skip,
    /// The numbers have jumped, and only a new run from the entry before can tell why.
    Restart,
}

/// Entries that may be lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Missing {
    pub entries: u64,
    /// There is also a gap of unknown size, as after a boot with a journal in memory.
    pub has_unknown: bool,
}

/// Numbers in a row that no entry has.
#[derive(Clone, Copy, Debug)]
struct Hole {
    /// The number after the hole.
    end: u64,
    is_counted: bool,
}

#[derive(Debug, Default)]
pub struct Gaps {
    /// Set for the machine's whole journal, to the time of day of the section's first start. Older holes are
    /// from before the agent.
    counts_holes_since: Option<Duration>,
    /// The highest number of this numbering so far.
    highest: u64,
    /// The highest number among the entries that were sent.
    highest_sent: u64,
    /// The skipped numbers whose entries may yet come out of order.
    awaited: BTreeSet<u64>,
    last_hole: Option<Hole>,
    /// The last hole among the entries that were sent.
    last_hole_sent: Option<Hole>,
    /// The last entry was the one at which this run was asked to begin, so its number is current.
    is_at_start: bool,
    /// When a jump was last checked, unless entries were missing.
    jump_checked_at: Option<Duration>,
    missing: Missing,
}

impl Gaps {
    pub fn new(counts_holes_since: Option<Duration>) -> Self {
        Self { counts_holes_since, ..Self::default() }
    }

    /// Judges the first entry of a run that was asked to begin at `last_read`.
    pub fn first(&mut self, last_read: Option<&str>, first: &str) -> Step {
        // This run repeats what the last one has read and not sent.
        self.missing = Missing::default();
        self.awaited.clear();
        self.last_hole = self.last_hole_sent;

        let number = cursor::sequence_number(first).unwrap_or(0);
        let came_late = last_read == Some(first) && is_just_below(number, self.highest_sent);
        self.highest = if came_late { self.highest_sent } else { number };
        self.is_at_start = last_read.is_some_and(|last_read| cursor::is_same_entry(last_read, first));
        if self.is_at_start {
            return Step::Skip;
        }
        let Some(last_read) = last_read else { return Step::Take };

        // Some versions give each user's file a sequence id of its own.
        let is_comparable = cursor::is_same_sequence(last_read, first)
            || (self.counts_holes_since.is_some() && cursor::is_same_boot(last_read, first));
        let between = if is_comparable { cursor::numbers_between(last_read, first) } else { None };
        match between {
            Some(entries) => self.count(number.saturating_sub(entries)..number),
            None => self.missing.has_unknown = true,
        }
        self.jump_checked_at = None;
        Step::Take
    }

    /// Judges the entry that follows `previous` in a run. `now` is the time of day.
    pub fn next(&mut self, previous: &str, next: &str, now: Duration, is_following: bool) -> Step {
        let highest = self.highest;
        let step = self.judge(previous, next, now, is_following);
        if step == Step::Restart {
            self.highest = highest;
        }

        self.count_awaited_below(self.highest.saturating_sub(REORDER_LIMIT - 1));
        step
    }

    fn judge(&mut self, previous: &str, next: &str, now: Duration, is_following: bool) -> Step {
        let is_at_start = std::mem::take(&mut self.is_at_start);
        let number = cursor::sequence_number(next).unwrap_or(0);
        let highest = std::mem::replace(&mut self.highest, number);
        let since = match self.counts_holes_since {
            Some(since) if cursor::is_same_boot(previous, next) => since,
            _ => return self.check_jump(previous, next, now),
        };

        if number <= highest {
            if is_just_below(number, highest) {
                self.highest = highest;
                self.awaited.remove(&number);
            }
            return Step::Take;
        }

        let hole = number - highest - 1;
        if hole == 0 || cursor::time(next).is_some_and(|time| time < since) {
            return Step::Take;
        }

        if !cursor::is_same_sequence(previous, next) {
            // journald numbers its entries anew when it moves them from memory to disk.
            if !is_at_start {
                return Step::Restart;
            }
            // After a crash, a user's file can be ahead of the system's new one.
            if is_following
                && cursor::time(previous).is_some_and(|time| now.abs_diff(time) < CAUGHT_UP_WITHIN)
            {
                return Step::Take;
            }
        }

        let first_awaited = number - hole.min(REORDER_LIMIT);
        self.count_awaited_below(number.saturating_sub(REORDER_LIMIT));
        self.count(highest + 1..first_awaited);
        self.awaited.extend(first_awaited..number);
        Step::Take
    }

    fn count_awaited_below(&mut self, end: u64) {
        while let Some(number) = self.awaited.first().copied().filter(|number| *number < end) {
            self.awaited.remove(&number);
            self.count(number..number + 1);
        }
    }

    /// Counts the entries of a hole, unless a rotation explains it. Call it in the order of the numbers.
    fn count(&mut self, hole: Range<u64>) {
        if hole.is_empty() {
            return;
        }

        let entries = hole.end - hole.start;
        let near = self.last_hole.filter(|last| last.end.abs_diff(hole.start) < ROTATION_DISTANCE);
        let is_counted = entries > 1 || near.is_some();
        self.last_hole = Some(Hole { end: hole.end, is_counted });

        if is_counted {
            let earlier = u64::from(near.is_some_and(|last| !last.is_counted));
            self.missing.entries = self.missing.entries.saturating_add(entries).saturating_add(earlier);
        }
    }

    fn check_jump(&mut self, previous: &str, next: &str, now: Duration) -> Step {
        let has_jumped = cursor::is_same_sequence(previous, next)
            && cursor::numbers_between(previous, next).is_some_and(|entries| entries > 0);
        if !has_jumped || self.jump_checked_at.is_some_and(|at| now.abs_diff(at) < JUMPS_TRUSTED_FOR) {
            return Step::Take;
        }
        self.jump_checked_at = Some(now);
        Step::Restart
    }

    /// Whether the next entries may fill a hole.
    pub fn awaits_entries(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// What was found to be missing since the last call, with the awaited entries. Call it when the entries
    /// so far are sent.
    pub fn take_missing(&mut self) -> Missing {
        self.count_awaited_below(u64::MAX);
        self.last_hole_sent = self.last_hole;
        self.highest_sent = self.highest;
        std::mem::take(&mut self.missing)
    }
}

/// Whether an entry with this number may be out of order after the one with the number `highest`.
fn is_just_below(number: u64, highest: u64) -> bool {
    highest.checked_sub(number).is_some_and(|distance| distance < REORDER_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_000);
    const WHOLE: Option<Duration> = Some(Duration::from_secs(100));

    /// An entry of the file with this sequence id. `moment` identifies it, and is its time in seconds.
    fn entry(sequence: &str, number: u64, moment: u64) -> String {
        format!("s={sequence};i={number:x};b=1;m={moment:x};t={:x};x=0", moment * 1_000_000)
    }

    /// Reads the journal after `last_read` as the follower does. Returns how many entries are counted.
    fn count(
        since: Option<Duration>,
        last_read: Option<&str>,
        journal: &[String],
        is_following: bool,
    ) -> u64 {
        let mut gaps = Gaps::new(since);
        let mut counted = 0;
        let mut send = |gaps: &mut Gaps| {
            let missing = gaps.take_missing();
            counted += missing.entries + u64::from(missing.has_unknown);
        };

        // Each entry ends a batch, unless the follower holds that back.
        gaps.first(last_read, &journal[0]);
        for pair in journal.windows(2) {
            if gaps.next(&pair[0], &pair[1], NOW, is_following) == Step::Restart {
                send(&mut gaps);
                assert_eq!(gaps.first(Some(&pair[0]), &pair[0]), Step::Skip);
                assert_eq!(gaps.next(&pair[0], &pair[1], NOW, is_following), Step::Take);
            }
            if !gaps.awaits_entries() {
                send(&mut gaps);
            }
        }
        send(&mut gaps);
        counted
    }

    #[test]
    fn holes_behind_the_last_entry_count_only_in_the_whole_journal() {
        let journal = [entry("user", 5, 200), entry("user", 16, 201), entry("system", 27, 202)];
        assert_eq!(count(WHOLE, Some(&journal[0]), &journal, false), 20);
        assert_eq!(count(None, Some(&journal[0]), &journal, false), 0);
    }

    #[test]
    fn holes_from_before_the_first_start_do_not_count() {
        let journal = [entry("user", 5, 10), entry("user", 900, 20), entry("system", 901, 200)];
        assert_eq!(count(WHOLE, None, &journal, false), 0);
        assert_eq!(count(WHOLE, Some(&journal[0]), &journal, false), 0);
    }

    #[test]
    fn a_vacuum_of_entries_that_were_read_counts_nothing() {
        let last_read = entry("user", 5, 200);
        assert_eq!(count(WHOLE, Some(&last_read), &[entry("system", 6, 201)], false), 0);
        assert_eq!(count(WHOLE, Some(&last_read), &[entry("system", 9, 201)], false), 3);
        assert_eq!(
            count(WHOLE, Some(&last_read), &[entry("system", 9, 201).replace("b=1", "b=2")], false),
            1
        );
    }

    #[test]
    fn entries_out_of_order_are_no_hole() {
        let journal = [("system", 5), ("user", 7), ("system", 6), ("system", 8)];
        assert_eq!(count(WHOLE, None, &journal.map(|(file, number)| entry(file, number, 200)), false), 0);
    }

    #[test]
    fn a_late_entry_fills_only_its_own_hole() {
        for (numbers, lost) in [(&[5, 9, 7, 10][..], 2), (&[5, 1_006, 1_005], 999), (&[5, 7, 4, 200], 193)] {
            let journal = Vec::from_iter(numbers.iter().map(|number| entry("system", *number, 200)));
            assert_eq!(count(WHOLE, None, &journal, false), lost, "{numbers:?}");
        }
    }

    #[test]
    fn a_single_missing_number_counts_only_near_another_hole() {
        let holes: [(&[u64], u64); 6] = [
            (&[100], 0),
            (&[100, 451, 802], 0),
            (&[100, 101], 2),
            (&[100, 164], 2),
            (&[100, 101, 130, 400], 3),
            (&[100, 110, 120], 3),
        ];
        for (missing, lost) in holes {
            let numbers = (1..1_000).filter(|number| !missing.contains(number));
            let journal = Vec::from_iter(numbers.map(|number| entry("system", number, 200)));
            assert_eq!(count(WHOLE, None, &journal, false), lost, "{missing:?}");
        }
    }

    #[test]
    fn a_single_missing_number_that_two_runs_find_is_not_near_itself() {
        let journal = Vec::from_iter((5..6).chain(7..100).map(|number| entry("system", number, 200)));
        let mut gaps = Gaps::new(WHOLE);
        for _ in 0..2 {
            gaps.first(Some(&journal[0]), &journal[0]);
            for pair in journal.windows(2) {
                gaps.next(&pair[0], &pair[1], NOW, true);
            }
        }
        assert_eq!(gaps.take_missing(), Missing::default());
    }

    #[test]
    fn a_run_that_begins_at_a_late_entry_finds_no_hole_after_it() {
        let [first, early, late, next] = [5, 7, 6, 8].map(|number| entry("system", number, 200 + number));
        let mut gaps = Gaps::new(WHOLE);
        gaps.first(None, &first);
        gaps.next(&first, &early, NOW, false);
        gaps.next(&early, &late, NOW, false);
        assert_eq!(gaps.take_missing(), Missing::default());

        gaps.first(Some(&late), &late);
        gaps.next(&late, &next, NOW, true);
        assert_eq!(gaps.take_missing(), Missing::default());
    }

    #[test]
    fn a_new_numbering_is_no_hole() {
        let in_memory = entry("memory", 5, 200);
        let on_disk = [entry("disk", 9_005, 200), entry("disk", 9_006, 201)];
        let mut gaps = Gaps::new(WHOLE);
        gaps.first(None, &in_memory);
        assert_eq!(gaps.next(&in_memory, &on_disk[1], NOW, true), Step::Restart);
        assert_eq!(count(WHOLE, Some(&in_memory), &on_disk, true), 0);

        let after_crash = [entry("system", 5, 999), entry("user", 9_000, 999), entry("system", 9_001, 999)];
        assert_eq!(count(WHOLE, None, &after_crash, true), 0);
    }
}
