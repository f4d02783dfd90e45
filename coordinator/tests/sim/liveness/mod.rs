//! Liveness: the conditions that must be reached in bounded virtual time once the faults end, one file each.
//! Safety alone is satisfied by an ensemble that does nothing (TigerBeetle's lesson).
//!
//! | condition | file |
//! |---|---|
//! | L1 some leader leads | `some_leader_leads` |
//! | L2 every admitted request gets a response, or its connection closed | `requests_complete` |
//! | L3 every live member catches up | `members_catch_up` |

mod members_catch_up;
mod requests_complete;
mod some_leader_leads;

use crate::clocks::True;
use crate::invariants::Broken;
use crate::plan::SECOND;
use crate::violation::Violation;
use crate::world::World;

/// How long clients continue after the last fault.
const WORKLOAD_TAIL: True = 3 * SECOND;
/// The deadline for reaching all conditions.
const DEADLINE: True = 60 * SECOND;
/// The interval between checks.
const CHECK_INTERVAL: True = SECOND / 10;

/// Checks one liveness condition.
type Condition = fn(&World) -> Result<(), Violation>;

/// All conditions, by number and name.
const CONDITIONS: [(&str, Condition); 3] = [
    ("L1 some leader leads", some_leader_leads::check),
    ("L2 requests complete", requests_complete::check),
    ("L3 members catch up", members_catch_up::check),
];

impl World {
    /// Heals all faults, and waits for the conditions.
    ///
    /// # Errors
    /// A violated rule, including L1 to L3.
    pub fn check_liveness(&mut self) -> Result<(), Broken> {
        self.heal()?;
        let end = self.now() + DEADLINE;
        self.run_until(self.now() + WORKLOAD_TAIL)?;
        while let Err(wrong) = self.check_conditions() {
            if self.now() >= end {
                return Err(wrong);
            }
            self.workload.quiet = self.workload.all_connected();
            self.run_until(self.now() + CHECK_INTERVAL)?;
        }
        Ok(())
    }

    fn check_conditions(&self) -> Result<(), Broken> {
        CONDITIONS.iter().try_for_each(|(rule, check)| {
            check(self).map_err(|missing| Broken { rule, detail: format!("{missing}; {}", self.describe()) })
        })
    }

    /// The state of every server.
    fn describe(&self) -> String {
        let mut lines =
            vec![format!("prefix {}, {:?}", self.judge.facts.prefix, self.judge.facts.configs.latest())];
        for server in self.servers.values() {
            let status = server.process.as_ref().map(|process| &process.status);
            lines.push(match status {
                Some(status) => format!(
                    "{}: at {} promised {} follows {} at {} leading {} uncertain {}",
                    server.id,
                    status.chosen_upto,
                    status.promised,
                    status.leader.leader,
                    status.leader.ballot,
                    status.leader.leading,
                    status.uncertain
                ),
                None => format!("{}: down{}", server.id, if server.gone { " for good" } else { "" }),
            });
        }
        lines.join("\n  ")
    }
}
