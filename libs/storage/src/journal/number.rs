//! Group numbers, which also say how many earlier groups were still in flight. Pure.
//!
//! From 2⁴⁸ on, a number is a sequence number followed by four bits for that count. Lower numbers were
//! written by 0.1.0, one group at a time; that version reads both kinds, since they only ascend.

const FIRST_COUNTED: u64 = 1 << 48;
const COUNT_BITS: u32 = 4;
/// The most groups that can be in flight.
pub(super) const IN_FLIGHT_MAX: usize = 1 << COUNT_BITS;

/// The number after `highest`, for a group that begins while `in_flight` earlier ones are unacknowledged.
/// Those, and the one before them, must have consecutive sequence numbers.
pub(super) fn after(highest: u64, in_flight: usize) -> u64 {
    assert!(in_flight < IN_FLIGHT_MAX, "the count fits its bits");
    (sequence(highest.max(FIRST_COUNTED)) + 1) << COUNT_BITS | in_flight as u64
}

/// Whether group `number` may have been written while all groups between `last` and itself were in flight. If
/// not, one of those was durable.
pub(super) fn may_overtake(number: u64, last: u64) -> bool {
    let in_flight = number % IN_FLIGHT_MAX as u64;
    // Groups are acknowledged in order, so the last one acknowledged was `in_flight + 1` before this one.
    number >= FIRST_COUNTED && in_flight > 0 && sequence(number) - in_flight - 1 <= sequence(last)
}

const fn sequence(number: u64) -> u64 {
    number >> COUNT_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_overtakes_only_those_that_were_in_flight() {
        let first = after(77, 0);
        let second = after(first, 0);
        let third = after(second, 1);
        let fourth = after(third, 1);
        assert!([77, first, second, third, fourth].is_sorted());
        assert!(may_overtake(third, first) && may_overtake(fourth, second));
        assert!(!may_overtake(fourth, first), "the second was acknowledged");
        assert!(!may_overtake(second, 77) && !may_overtake(third, 77));
        assert!(!may_overtake(79, 77), "0.1.0 wrote one at a time");
    }
}
