//! L3: every live member catches up: it knows the whole chosen prefix, follows the leader, and is certain of
//! its votes. A witness holds no prefix.
//!
//! It exercises catch-up, snapshot transfer and recovery from corruption.

use loggos_coordinator::paxos::membership::{EnsembleMember, EnsembleRole};

use crate::violation::Violation;
use crate::world::World;

pub(super) fn check(world: &World) -> Result<(), Violation> {
    let (facts, leader) = (&world.judge.facts, world.leader());
    let behind = |member: &&EnsembleMember| {
        let server = world.servers.get(&member.id);
        let lost = server.is_some_and(|server| server.gone);
        let current = server.and_then(|server| server.process.as_ref()).is_some_and(|process| {
            let knows = process.status.chosen_upto == facts.prefix || member.role == EnsembleRole::Witness;
            knows && Some(process.status.leader.leader) == leader && !process.status.uncertain
        });
        !lost && !current
    };
    match facts.configs.latest().1.members.iter().find(behind) {
        Some(member) => Err(Violation::MemberLags { server: member.id }),
        None => Ok(()),
    }
}
