//! Admits a server to a membership that has reached `MEMBERS_LIMIT`, by evicting the spare (non-voter) that
//! has been silent longest. Pure.
//!
//! The eviction loses nothing, because no quorum counts a spare, and a single change both removes the spare
//! and admits the joiner. If the spare returns, it joins under a new id. The membership records the spare
//! like a replaced voter, so that the spare doesn't mistake its eviction for an operator's removal. Released
//! versions read and keep that record too.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::ballot::ServerId;
use super::membership::{
    ChangeError, EnsembleConfig, EnsembleMember, MEMBERS_LIMIT, MembershipChange, VoteProvenance,
    apply_change,
};

/// A non-voter (spare) is evicted only after this long a silence, so that a restart or its first start
/// doesn't cost it its place.
pub const SILENCE_MIN: Duration = Duration::from_secs(10);

/// The membership after `joiner` is admitted. If `config` is at `MEMBERS_LIMIT`, a non-voter is evicted from
/// among the `silent` members, which are given with their downtimes.
pub fn admit(
    config: &EnsembleConfig,
    joiner: &EnsembleMember,
    silent: &BTreeMap<ServerId, Duration>,
) -> Result<EnsembleConfig, ChangeError> {
    let join = MembershipChange::Join { member: joiner.clone() };
    if config.members.len() < MEMBERS_LIMIT {
        return apply_change(config, &join);
    }

    // Evict the non-voter that has been silent longest, but prefer one at the joiner's own address. The
    // leader would remove that member anyway, once the joiner has taken over its address.
    let spares = config.members.iter().filter(|member| !member.role.votes());
    let displaced = spares
        .filter_map(|spare| Some((spare, *silent.get(&spare.id)?)))
        .max_by_key(|(spare, silence)| (spare.peer == joiner.peer, *silence, Reverse(spare.id)));
    let (displaced, _) = displaced.ok_or(ChangeError::Full)?;

    let with_room = apply_change(config, &MembershipChange::Remove([displaced.id].into()))?;
    apply_change(&with_room, &join)
}

/// Carries the `VoteProvenance::Replaces` records over from `before` to `next`, the membership after
/// `change`. Such a record names a server that was removed automatically, and so may return and be promoted.
///
/// A member holds only one record, and may itself leave or get another record. So the records that no voter
/// holds are stored on the non-voters, the newest record on the newest non-voter. If there are too few
/// non-voters, the oldest records are dropped, which only means that those servers aren't promoted
/// automatically.
pub fn pass_on_records(before: &EnsembleConfig, change: &MembershipChange, next: &mut EnsembleConfig) {
    let mut replaced: Vec<ServerId> = before.members.iter().filter_map(replaced_by).collect();
    if matches!(change, MembershipChange::Join { .. }) {
        // Record each evicted non-voter as removed automatically, which lets it be promoted if it returns.
        // Skip a `Dismissed` member, which an operator once removed: its eviction must not undo that removal.
        let undismissed = before.members.iter().filter(|member| member.standing != VoteProvenance::Dismissed);
        replaced.extend(undismissed.map(|member| member.id).filter(|id| next.has_removed(*id)));
    }
    if replaced.iter().all(|id| next.has_replaced(*id)) {
        return;
    }

    let voters = next.members.iter().filter(|member| member.role.votes());
    let held_by_voters: Vec<ServerId> = voters.filter_map(replaced_by).collect();
    replaced.retain(|id| !held_by_voters.contains(id));

    let spares = next.members.iter_mut().filter(|member| !member.role.votes());
    for spare in spares.filter(|spare| spare.standing != VoteProvenance::Dismissed).rev() {
        spare.standing = replaced.pop().map_or(VoteProvenance::Ordinary, VoteProvenance::Replaces);
    }
}

fn replaced_by(member: &EnsembleMember) -> Option<ServerId> {
    match member.standing {
        VoteProvenance::Replaces(id) => Some(id),
        VoteProvenance::Ordinary | VoteProvenance::Promoted | VoteProvenance::Dismissed => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;
    use crate::paxos::codec::{ADDRESS_LIMIT, put_config, take_config};
    use crate::paxos::membership::EnsembleRole;

    fn member(number: u16, role: EnsembleRole) -> EnsembleMember {
        EnsembleMember {
            id: ServerId::new(number),
            role,
            peer: format!("host{number}:2888"),
            bulk_port: 2889,
            client: String::new(),
            zone: String::new(),
            token: number.into(),
            standing: VoteProvenance::Ordinary,
        }
    }

    /// A membership of `MEMBERS_LIMIT` members: three voters, and the rest without a vote.
    fn full() -> EnsembleConfig {
        let role = |number| if number <= 3 { EnsembleRole::Voter } else { EnsembleRole::Learner };
        EnsembleConfig::founding(
            (1..=MEMBERS_LIMIT as u16).map(|number| member(number, role(number))).collect(),
        )
    }

    fn join(
        config: &EnsembleConfig,
        joiner: EnsembleMember,
        silent: &BTreeMap<ServerId, Duration>,
    ) -> Result<EnsembleConfig, ChangeError> {
        let mut next = admit(config, &joiner, silent)?;
        pass_on_records(config, &MembershipChange::Join { member: joiner }, &mut next);
        Ok(next)
    }

    #[test]
    fn the_refusal_recommends_plain_brokers_and_fits_a_response() {
        let refusal =
            join(&full(), member(65, EnsembleRole::Learner), &BTreeMap::new()).unwrap_err().to_string();
        assert!(refusal.contains("eighth server") && refusal.contains("--coordinator"), "{refusal}");
        assert!(refusal.len() <= ADDRESS_LIMIT);
    }

    #[test]
    fn a_joiner_displaces_its_silent_predecessor_and_nobody_else() {
        let silent = [(ServerId::new(5), SILENCE_MIN * 9), (ServerId::new(6), SILENCE_MIN)].into();
        let joiner = EnsembleMember { token: 65, ..member(6, EnsembleRole::Learner) };

        let next = join(&full(), joiner, &silent).unwrap();
        assert!(next.has_removed(ServerId::new(6)) && !next.has_removed(ServerId::new(5)));
    }

    #[test]
    fn a_record_outlasts_the_promotion_of_its_holder() {
        let displaced = ServerId::new(5);
        let before =
            join(&full(), member(65, EnsembleRole::Learner), &[(displaced, SILENCE_MIN)].into()).unwrap();

        let change = MembershipChange::Voters([1, 2, 65].map(ServerId::new).into());
        let mut next = apply_change(&before, &change).unwrap();
        next.record_automatic_change(&before);
        pass_on_records(&before, &change, &mut next);
        assert!(next.has_replaced(displaced) && next.has_replaced(ServerId::new(3)));
    }

    /// Generates a series of joins. Each has the joiner's `VoteProvenance`, and the silent members as pairs
    /// of a position in the member list and seconds of silence.
    fn joins() -> impl Strategy<Value = Vec<(VoteProvenance, Vec<(usize, u64)>)>> {
        let standing = prop_oneof![7 => Just(VoteProvenance::Ordinary), 1 => Just(VoteProvenance::Dismissed)];
        // The last positions are drawn more often, so that recent joiners get evicted too.
        let position = prop_oneof![0..MEMBERS_LIMIT, MEMBERS_LIMIT - 3..MEMBERS_LIMIT];
        let silences = prop::collection::vec((position, 10..20u64), 0..4);
        prop::collection::vec((standing, silences), 1..120)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn only_the_longest_silent_spare_goes_and_the_latest_may_return(joins in joins()) {
            let mut config = full();
            let mut may_return = Vec::new();
            let mut dismissed = Vec::new();

            for (standing, silences) in joins {
                let silent: BTreeMap<ServerId, Duration> = silences
                    .iter()
                    .map(|(position, seconds)| (config.members[*position].id, Duration::from_secs(*seconds)))
                    .collect();
                let of_spares = silent.iter().filter(|(id, _)| !config.is_voter(**id));
                let longest = of_spares.map(|(_, silence)| silence).max();

                let joiner = EnsembleMember { standing, ..member(config.next_id.raw(), EnsembleRole::Learner) };
                let outcome = join(&config, joiner, &silent);
                if longest.is_none() {
                    prop_assert_eq!(outcome, Err(ChangeError::Full));
                    continue;
                }
                let next = outcome.unwrap();

                let gone: Vec<&EnsembleMember> =
                    config.members.iter().filter(|old| next.has_removed(old.id)).collect();
                prop_assert_eq!(gone.len(), 1);
                prop_assert_eq!(silent.get(&gone[0].id), longest);
                prop_assert_eq!(next.voters(), config.voters());
                if gone[0].standing == VoteProvenance::Dismissed {
                    dismissed.push(gone[0].id);
                } else {
                    may_return.push(gone[0].id);
                }

                for kept in &next.members {
                    let before = config.member(kept.id).map_or(standing, |old| old.standing);
                    prop_assert_eq!(kept.standing == VoteProvenance::Dismissed, before == VoteProvenance::Dismissed);
                }

                let spares = next.members.iter().filter(|member| !member.role.votes());
                let holders = spares.filter(|spare| spare.standing != VoteProvenance::Dismissed);
                may_return.drain(..may_return.len().saturating_sub(holders.count()));
                prop_assert!(may_return.iter().all(|id| next.has_replaced(*id)));
                prop_assert!(!dismissed.iter().any(|id| next.has_replaced(*id)));
                config = next;
            }

            let mut encoded = BytesMut::new();
            put_config(&mut encoded, &config);
            prop_assert_eq!(take_config(&mut encoded.freeze()), Ok(config));
        }
    }
}
