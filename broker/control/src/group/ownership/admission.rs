//! Decides whether a group may add committed offsets or share partitions under its broker's limit. Pure.

use loggos_config::offset_usage::OffsetUsage;

use crate::group::usage_by_user::{GroupCreator, UsageByUser};

/// Up to this percentage of the limit, only new groups of the user who holds most are refused. So a user who
/// creates groups in a loop blocks nobody else.
const CEILING_PERCENT: usize = 110;
/// A mirror of another cluster records the offsets that it has copied in internal groups, but also works
/// without them. So those groups get new offsets only up to this percentage of the limit.
const MIRROR_RECORDS_PERCENT: usize = 80;
/// While a broker is still counting its groups, it may be full without knowing. It then admits this
/// percentage of the limit, so that ordinary new groups needn't wait, and a flood gains little by a restart.
const EARLY_PERCENT: usize = 2;

/// The group that asks to add offsets or share partitions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Applicant<'a> {
    /// A group that already has some committed offsets. Rejecting its other partitions would leave it with
    /// only some of its positions.
    GroupWithOffsets,
    GroupOf(&'a GroupCreator),
    MirrorRecords,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoomError {
    Full,
    /// The broker doesn't know yet whether there is room, so the client must retry.
    NotYetCounted,
}

/// A broker's offsets, or its share partitions, with their limit.
pub(super) struct Room<'a> {
    pub limit: OffsetUsage,
    /// The groups that are fully in memory.
    pub loaded: &'a UsageByUser,
    /// The groups of which only a summary is in memory.
    pub unloaded: &'a UsageByUser,
    /// While the broker is still counting, what it has admitted since it began; otherwise `None`.
    pub admitted_early: Option<&'a mut OffsetUsage>,
}

impl Room<'_> {
    pub fn admit(self, applicant: Applicant<'_>, added: OffsetUsage) -> Result<(), RoomError> {
        let total = self.loaded.total() + self.unloaded.total() + added;
        let ceiling = match applicant {
            Applicant::MirrorRecords => MIRROR_RECORDS_PERCENT,
            Applicant::GroupWithOffsets | Applicant::GroupOf(_) => CEILING_PERCENT,
        };
        if !total.fits(self.limit.percent(ceiling)) {
            return Err(RoomError::Full);
        }

        if let Applicant::GroupOf(creator) = applicant
            && !total.fits(self.limit)
        {
            if self.admitted_early.is_some() {
                return Err(RoomError::NotYetCounted);
            }

            let measure: fn(OffsetUsage) -> usize =
                if total.bytes > self.limit.bytes { |usage| usage.bytes } else { |usage| usage.count };
            if self.loaded.plus(self.unloaded).holds_most(creator, measure) {
                return Err(RoomError::Full);
            }
        }

        if let Some(admitted) = self.admitted_early {
            if !(*admitted + added).fits(self.limit.percent(EARLY_PERCENT)) {
                return Err(RoomError::NotYetCounted);
            }
            *admitted += added;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: Result<(), RoomError> = Err(RoomError::Full);
    const RETRY: Result<(), RoomError> = Err(RoomError::NotYetCounted);
    const LIMIT: OffsetUsage = OffsetUsage { count: 100, bytes: 10_000 };

    fn user(name: &str) -> GroupCreator {
        GroupCreator::from(Some(name.to_owned()))
    }

    /// Each holding is a user with a count and bytes.
    fn admit(
        holdings: &[(&str, usize, usize)],
        admitted_early: Option<&mut OffsetUsage>,
        applicant: Applicant<'_>,
        (count, bytes): (usize, usize),
    ) -> Result<(), RoomError> {
        let mut loaded = UsageByUser::default();
        for (name, count, bytes) in holdings {
            loaded.add(&user(name), OffsetUsage { count: *count, bytes: *bytes });
        }

        let room = Room { limit: LIMIT, loaded: &loaded, unloaded: &UsageByUser::default(), admitted_early };
        room.admit(applicant, OffsetUsage { count, bytes })
    }

    #[test]
    fn all_but_the_largest_holder_get_a_tenth_more() {
        let held = [("most", 60, 1), ("less", 40, 2)];
        let add = |name, count| admit(&held, None, Applicant::GroupOf(&user(name)), (count, 1));
        assert_eq!([add("most", 1), add("less", 10), add("new", 10)], [FULL, Ok(()), Ok(())]);
        assert_eq!([add("less", 11), add("new", 11)], [FULL, FULL]);

        assert_eq!(admit(&[], None, Applicant::GroupOf(&GroupCreator::default()), (101, 1)), FULL);
    }

    #[test]
    fn at_the_limit_of_bytes_the_user_with_most_bytes_is_refused() {
        let held = [("many", 60, 1_000), ("large", 2, 9_000)];
        let add = |name, bytes| admit(&held, None, Applicant::GroupOf(&user(name)), (1, bytes));
        assert_eq!([add("large", 1), add("many", 1_000), add("many", 1_001)], [FULL, Ok(()), FULL]);
    }

    #[test]
    fn a_group_with_offsets_gets_the_tenth_whoever_holds_most() {
        let add = |count| admit(&[("most", 100, 1)], None, Applicant::GroupWithOffsets, (count, 1));
        assert_eq!([add(10), add(11)], [Ok(()), FULL]);
    }

    #[test]
    fn a_group_that_may_get_the_tenth_retries_during_a_takeover() {
        let add = |count| {
            let early = &mut OffsetUsage::default();
            admit(&[("most", 100, 1)], Some(early), Applicant::GroupOf(&user("new")), (count, 1))
        };
        assert_eq!([add(1), add(11)], [RETRY, FULL]);
    }

    #[test]
    fn a_broker_that_is_still_counting_admits_only_a_reserve() {
        let creator = user("flood");
        for applicant in [Applicant::GroupOf(&creator), Applicant::GroupWithOffsets, Applicant::MirrorRecords]
        {
            let mut early = OffsetUsage::default();
            let outcomes = [(1, 201), (1, 100), (1, 100), (1, 0)]
                .map(|added| admit(&[], Some(&mut early), applicant, added));
            assert_eq!(outcomes, [RETRY, Ok(()), Ok(()), RETRY]);
        }
    }
}
