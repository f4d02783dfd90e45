//! Surveys with wrong, stepping and silent clocks.

use proptest::prelude::*;

use super::*;

const BOOT: i64 = 1_800_000_000_000;
const HOUR: i64 = 3_600_000;

const fn at(monotonic: i64, error: i64) -> Reading {
    Reading { wall: BOOT + monotonic + error, monotonic }
}

/// A survey in which the peers' clocks have these `errors`.
fn survey(agreement: &mut Agreement, servers: usize, now: Reading, errors: &[i64]) -> Reference {
    agreement.begin(servers, now);
    errors.iter().for_each(|error| agreement.record(at(now.monotonic, *error).wall, now));
    agreement.reference()
}

#[test]
fn a_step_shows_before_the_next_survey_and_moves_no_timestamp() {
    let mut agreement = Agreement::default();
    let reference = survey(&mut agreement, 3, at(0, 0), &[HOUR, 3]);
    assert_eq!(reference.confirmed(at(1, 0)), Some(BOOT + 1));
    assert!(!agreement.is_due(at(RETRY_MS, 0)));
    for error in [HOUR, -HOUR] {
        assert_eq!((reference.confirmed(at(1, error)), reference.timestamp(at(1, error))), (None, BOOT + 1));
        assert!(agreement.is_due(at(RETRY_MS, error)));
    }
}

#[test]
fn only_a_majority_changes_the_time() {
    let mut agreement = Agreement::default();
    survey(&mut agreement, 1, at(0, HOUR), &[]);
    assert_eq!(survey(&mut agreement, 5, at(1, HOUR), &[HOUR, 0, 0]), Reference::Unknown);
    assert_eq!(survey(&mut agreement, 3, at(2, HOUR), &[0, 0]), Reference::Majority(BOOT));
    assert_eq!(survey(&mut agreement, 3, at(3, HOUR), &[]), Reference::Majority(BOOT));
    assert_eq!(survey(&mut agreement, 3, at(4, HOUR), &[HOUR]), Reference::Majority(BOOT + HOUR));
}

#[test]
fn a_server_that_starts_behind_its_only_peer_stamps_the_later_time() {
    for (error, stamped) in [(-HOUR, BOOT), (HOUR, BOOT + HOUR)] {
        let mut agreement = Agreement::default();
        let now = at(0, error);
        survey(&mut agreement, 2, now, &[0]);
        agreement.follow(BOOT, now);
        let reference = agreement.reference();
        assert_eq!((reference.timestamp(now), reference.confirmed(now)), (stamped, None));
    }
}

#[test]
fn a_late_or_absurd_response_confirms_nothing() {
    let mut agreement = Agreement::default();
    agreement.begin(3, at(0, 0));
    agreement.record(i64::MIN, at(9, 0));
    agreement.record(BOOT, at(ROUND_TRIP_MAX_MS + 1, 0));
    assert_eq!(agreement.reference(), Reference::Unknown);
}

#[test]
fn a_single_server_accepts_only_a_step_that_lasts() {
    for error in [HOUR, -HOUR] {
        let mut agreement = Agreement::default();
        let course = [(0, 0), (1, error), (2, 0), (3, error), (PROBATION_MS + 2, error)];
        for (time, error) in course {
            let reference = survey(&mut agreement, 1, at(time, error), &[]);
            assert_eq!(reference, Reference::Alone(BOOT));
            assert_eq!(reference.timestamp(at(time, error)), BOOT + time + error.max(0));
        }
        let accepted = survey(&mut agreement, 1, at(PROBATION_MS + 3, error), &[]);
        assert_eq!(accepted, Reference::Alone(BOOT + error));
    }
}

proptest! {
    #[test]
    fn one_wrong_clock_never_moves_the_time_far(
        is_own: bool, rounds in prop::collection::vec((-50_000..50_000_i64, 0..3_usize, any::<bool>()), 1..40)
    ) {
        let mut agreement = Agreement::default();
        for (time, (error, responses, surveys)) in (0..).zip(rounds) {
            let (now, peers) = if is_own { (at(time, error), [0, 0]) } else { (at(time, 0), [error, 0]) };
            if surveys {
                let reference = survey(&mut agreement, 3, now, &peers[..responses]);
                prop_assert!(is_own || responses < 2 || reference.confirmed(now).is_some());
            }
            let agreed = agreement.reference().time(now);
            prop_assert!(agreed.is_none_or(|agreed| (agreed - BOOT - time).abs() <= 2 * TOLERANCE_MS));
        }
    }

    #[test]
    fn a_reference_fits_a_word(offset in -BOOT * 1000..BOOT * 1000) {
        use Reference::{Alone, Majority, Unchecked, Unknown};
        for reference in [Unchecked, Unknown, Alone(offset), Majority(offset)] {
            prop_assert_eq!(Reference::from_bits(reference.to_bits()), reference);
        }
    }
}
