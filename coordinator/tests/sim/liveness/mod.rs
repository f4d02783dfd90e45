//! Liveness: the conditions that must be reached in bounded virtual time once the faults end, one file each. Safety
//! alone is satisfied by a cell that stands still (TigerBeetle's lesson).
//!
//! | demand | file |
//! |---|---|
//! | L1 some leader leads | `some_leader_leads` |
//! | L2 every admitted request is answered, or its connection closed | `requests_are_answered` |
//! | L3 every live member catches up | `members_catch_up` |

mod members_catch_up;
mod requests_are_answered;
mod some_leader_leads;

use crate::clocks::True;
use crate::invariants::Broken;
use crate::plan::SECOND;
use crate::world::World;

/// How long clients go on after the last fault.
const AFTERGLOW: True = 3 * SECOND;
/// How long the cell may take for everything.
const PATIENCE: True = 60 * SECOND;
/// Between two looks.
const LOOK: True = SECOND / 10;

/// Fails with a sentence that describes the unmet condition.
type Demand = fn(&World) -> Result<(), String>;

/// All demands, by number and name.
const DEMANDS: [(&str, Demand); 3] = [
    ("L1 some leader leads", some_leader_leads::check),
    ("L2 requests are answered", requests_are_answered::check),
    ("L3 members catch up", members_catch_up::check),
];

impl World {
    /// Heals, waits, and says what is still wrong at the end.
    ///
    /// # Errors
    /// A rule that is broken, L1 to L3 among them.
    pub fn demand_life(&mut self) -> Result<(), Broken> {
        self.heal()?;
        let end = self.now() + PATIENCE;
        self.run_until(self.now() + AFTERGLOW)?;
        while let Err(wrong) = self.lives() {
            if self.now() >= end {
                return Err(wrong);
            }
            self.workload.quiet = self.workload.all_connected();
            self.run_until(self.now() + LOOK)?;
        }
        Ok(())
    }

    fn lives(&self) -> Result<(), Broken> {
        DEMANDS.iter().try_for_each(|(rule, check)| {
            check(self).map_err(|missing| Broken { rule, detail: format!("{missing}; {}", self.describe()) })
        })
    }

    /// Where everybody is.
    fn describe(&self) -> String {
        let mut lines =
            vec![format!("prefix {}, {:?}", self.judge.facts.prefix, self.judge.facts.configs.latest())];
        for server in self.servers.values() {
            let status = server.life.as_ref().map(|life| &life.status);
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
