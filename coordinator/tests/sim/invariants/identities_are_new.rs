//! I12: a server id belongs to one disk: it is assigned once, keeps its meaning, and never returns.
//!
//! Source: the test `one_instance_is_not_enough_to_vote_again` shows how a second disk under one id loses a
//! value. The facts count only the votes of a slot's members, so I8 catches a server that counts others.

use std::collections::{BTreeMap, BTreeSet};

use loggos_coordinator::paxos::ballot::ServerId;
use loggos_coordinator::paxos::membership::{EnsembleConfig, EnsembleMember};

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// All past members, and the servers that vote with an empty disk.
#[derive(Default)]
pub struct Rule {
    members: BTreeMap<ServerId, EnsembleMember>,
    left: BTreeSet<ServerId>,
    spoke: BTreeSet<ServerId>,
    /// Memberships looked at.
    checked: usize,
}

impl Rule {
    fn next(&mut self, before: &EnsembleConfig, config: &EnsembleConfig) -> Result<(), Violation> {
        ensure(config.next_id >= before.next_id, || Violation::NextIdDecreased { config: config.clone() })?;
        for member in &before.members {
            self.members.entry(member.id).or_insert_with(|| member.clone());
        }
        for member in &config.members {
            let old = before.member(member.id);
            ensure(old.is_some() || (member.id >= before.next_id && member.id < config.next_id), || {
                Violation::UnassignedId { server: member.id, before: before.clone(), after: config.clone() }
            })?;
            ensure(!self.left.contains(&member.id), || Violation::RemovedMember { server: member.id })?;
            if let Some(known) = self.members.get(&member.id) {
                ensure(known.token == member.token && known.peer == member.peer, || {
                    Violation::MemberChanged {
                        before: Box::new(known.clone()),
                        after: Box::new(member.clone()),
                    }
                })?;
            }
        }
        self.left.extend(before.members.iter().map(|m| m.id).filter(|id| config.member(*id).is_none()));
        Ok(())
    }
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I12 identities are never used twice"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Chosen { .. } => {
                while let Some([(_, before), (_, config)]) =
                    facts.configs.entries().get(self.checked..self.checked + 2)
                {
                    self.next(before, config)?;
                    self.checked += 1;
                }
                Ok(())
            }
            Observation::Durable { server, write } => {
                if write.promise.is_some() || !write.records.is_empty() {
                    self.spoke.insert(*server);
                }
                Ok(())
            }
            Observation::Started { server, recovered, .. } => {
                let empty = recovered.promised.is_none()
                    && recovered.records.is_empty()
                    && recovered.uncertain_above.is_none();
                ensure(!empty || recovered.snapshot.is_some() || !self.spoke.contains(server), || {
                    Violation::EmptyDisk { server: *server }
                })
            }
            _ => Ok(()),
        }
    }
}
