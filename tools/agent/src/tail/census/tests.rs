//! Properties of the census, over listings whose times lie close to the cutoffs.

use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::file_identity::FileId;

/// No time is later than this.
const LATEST: u64 = 4 * NANOS_PER_SECOND;

/// Half of the times are whole seconds, as some compressors leave them.
fn time() -> impl Strategy<Value = u64> + Clone {
    (0..=8_u64).prop_map(|halves| halves * NANOS_PER_SECOND / 2)
}

fn scheme() -> impl Strategy<Value = Scheme> {
    let stamps = [Stamp::Counter, Stamp::Instance, Stamp::Date, Stamp::Backup, Stamp::Other];
    (select(stamps.to_vec()), any::<bool>()).prop_map(|(stamp, infix)| Scheme { stamp, infix })
}

fn entry() -> impl Strategy<Value = Entry> {
    use Contents::{Denied, Known, OfOtherLog, Own, Packed, Unknown};

    let name = prop_oneof![
        (scheme(), any::<bool>()).prop_map(|(scheme, is_selected)| Name::Sibling { scheme, is_selected }),
        Just(Name::Distant),
        (time(), any::<[bool; 3]>()).prop_map(|(cutoff, [is_supported, is_excluded, has_known_family])| {
            Name::Orphan { cutoff, latest: LATEST, is_supported, is_excluded, has_known_family }
        }),
    ];
    let contents = select(vec![Own, Known, OfOtherLog, Packed, Unknown, Unknown, Unknown, Denied]);
    let path = select(vec!["file", "file.gz", "file.zip"]);
    (path, time(), time(), name, contents).prop_map(|(path, birth, mtime, name, contents)| {
        let at = FileStat { path: path.into(), id: FileId { dev: 1, ino: 1, birth }, len: 1, mtime };
        Entry { at, name, contents }
    })
}

fn listing() -> impl Strategy<Value = Vec<Entry>> {
    prop::collection::vec(entry(), 0..40)
}

fn state() -> impl Strategy<Value = State> {
    (
        prop::option::of(scheme()),
        prop::option::of(time()),
        prop::option::of(time()),
        time(),
        any::<[bool; 2]>(),
    )
        .prop_map(|(scheme, cutoff, live_birth, seen_until, [is_last_gone, has_unseen_successor])| {
            State { scheme, cutoff, live_birth, seen_until, is_last_gone, has_unseen_successor }
        })
}

const fn is_read_or_counted(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Reading | Verdict::Lost)
}

const fn is_unexplained(entry: &Entry) -> bool {
    matches!(entry.contents, Contents::Unknown | Contents::Denied)
}

proptest! {
    #[test]
    fn each_file_has_one_verdict_whatever_else_is_listed(listing in listing(), state in state()) {
        let verdicts = take(&listing, &state).verdicts;
        prop_assert_eq!(verdicts.len(), listing.len());

        let part = take(listing.iter().rev().step_by(2), &state).verdicts;
        prop_assert_eq!(part, Vec::from_iter(verdicts.into_iter().rev().step_by(2)));
    }

    #[test]
    fn a_fingerprint_outranks_names_and_times(listing in listing(), state in state()) {
        for (entry, verdict) in listing.iter().zip(take(&listing, &state).verdicts) {
            match entry.contents {
                Contents::Own => prop_assert_eq!(verdict, Verdict::Reading),
                Contents::Known | Contents::OfOtherLog | Contents::Packed => {
                    prop_assert!(!is_read_or_counted(verdict))
                }
                Contents::Unknown | Contents::Denied => prop_assert_ne!(verdict, Verdict::Finished),
            }
        }
    }

    #[test]
    fn a_name_ships_only_a_rotated_sibling_or_a_new_orphan(listing in listing(), state in state()) {
        for (entry, verdict) in listing.iter().zip(take(&listing, &state).verdicts) {
            let Entry { at, name, .. } = entry;
            let may_ship = match *name {
                Name::Sibling { scheme, .. } => {
                    scheme.stamp != Stamp::Other && at.mtime >= state.cutoff.unwrap_or(0)
                }
                Name::Orphan { cutoff, is_supported, is_excluded, .. } => {
                    is_supported && !is_excluded && at.mtime + NANOS_PER_SECOND > cutoff
                }
                Name::Distant => false,
            };
            prop_assert!(verdict != Verdict::Reading || !is_unexplained(entry) || may_ship, "{entry:?}");
        }
    }

    #[test]
    fn no_new_file_of_the_log_is_passed_over(listing in listing(), state in state()) {
        for (entry, verdict) in listing.iter().zip(take(&listing, &state).verdicts) {
            let Entry { at, name, .. } = entry;
            let is_new_and_own = match *name {
                Name::Sibling { scheme, .. } => {
                    let is_named_as_usual = state.scheme == Some(scheme) && scheme.stamp != Stamp::Other;
                    let was_replaced =
                        state.live_birth.is_none_or(|birth| at.id.birth < birth && birth <= at.mtime);
                    is_named_as_usual && was_replaced && at.mtime >= state.cutoff.unwrap_or(0)
                }
                Name::Orphan { cutoff, is_excluded, has_known_family, .. } => {
                    (!is_excluded || has_known_family) && at.mtime.min(at.id.birth) >= cutoff
                }
                Name::Distant => at.mtime > state.seen_until,
            };
            let is_due = is_new_and_own && is_unexplained(entry);
            prop_assert!(!is_due || is_read_or_counted(verdict), "{entry:?}");
        }
    }

    #[test]
    fn an_excluded_orphan_of_no_known_family_is_not_counted(entry in entry(), state in state()) {
        let is_foreign =
            matches!(entry.name, Name::Orphan { is_excluded: true, has_known_family: false, .. });
        prop_assert!(!is_foreign || entry.verdict(&state) != Verdict::Lost);
    }

    #[test]
    fn a_gap_needs_the_last_file_to_be_gone_and_a_new_one_to_read(listing in listing(), state in state()) {
        let is_new = |entry: &Entry| is_unexplained(entry) && entry.verdict(&state) == Verdict::Reading;
        let has_new = state.has_unseen_successor || listing.iter().any(is_new);
        prop_assert_eq!(take(&listing, &state).has_gap, state.is_last_gone && has_new);
    }

    #[test]
    fn a_wrong_mode_hides_no_file(entry in entry(), state in state()) {
        let readable = Entry { contents: Contents::Unknown, ..entry.clone() }.verdict(&state);
        let denied = Entry { contents: Contents::Denied, ..entry }.verdict(&state);
        prop_assert!(!is_read_or_counted(readable) || denied == readable);
    }

    #[test]
    fn a_later_start_reads_and_counts_no_further_file(entry in entry(), state in state(), delay in time()) {
        let cutoff = Some(state.cutoff.unwrap_or(0) + delay);
        let later_state = State { cutoff, seen_until: state.seen_until + delay, ..state };
        let mut later_entry = entry.clone();
        if let Name::Orphan { cutoff, .. } = &mut later_entry.name {
            *cutoff += delay;
        }

        let later = later_entry.verdict(&later_state);
        prop_assert!(later == entry.verdict(&state) || later == Verdict::BeforeStart);
    }
}
