//! A disk that fails reads for a while, as a network volume does, during which the log is rotated.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;

use super::accounting::{SETUP, settle, write};
use super::agent::Agent;
use super::simulation::{LOG, Mode, Setup, Simulation, Step};

/// An agent that has read six lines when the disk begins to fail.
fn failing_agent(setup: Setup, fails_from: usize) -> Agent {
    let mut agent = Agent::start(Simulation::new(setup, 0), BTreeMap::new(), Vec::new());
    write(&mut agent.tail.disk, LOG);
    settle(&mut agent);
    agent.tail.disk.fails_from = fails_from;
    agent
}

fn rotate(agent: &mut Agent) {
    agent.tail.disk.plan_rotation();
    agent.tail.disk.advance(usize::MAX);
    settle(agent);
}

fn repair(agent: &mut Agent) {
    agent.tail.disk.fails_from = usize::MAX;
    (0..2).for_each(|_| settle(agent));
    assert!(agent.failing.is_empty(), "{:?}", agent.failing);
}

proptest! {
    /// Reading an empty file may need no disk.
    #[test]
    fn every_line_arrives_in_order_and_no_loss_is_counted(
        mode in select(vec![Mode::Rename, Mode::CopyTruncate]),
        pattern in select(vec![LOG, "/log/*"]),
        [compresses, looks_before_rotation, is_idle_at_first] in any::<[bool; 3]>(),
        fails_from in 0..2_usize,
        rotations in 1..4_usize,
    ) {
        let mut agent = failing_agent(Setup { mode, pattern, compresses, ..SETUP }, fails_from);
        for rotation in 0..rotations {
            if rotation > 0 || !is_idle_at_first {
                write(&mut agent.tail.disk, LOG);
            }
            if looks_before_rotation {
                settle(&mut agent);
            }
            rotate(&mut agent);
        }
        write(&mut agent.tail.disk, LOG);
        settle(&mut agent);
        repair(&mut agent);

        let disk = &agent.tail.disk;
        let expected = Vec::from_iter((0..disk.written).map(|number| format!("{LOG} {number:06}")));
        prop_assert_eq!((&agent.delivered, disk.lost_files), (&expected, 0), "{}", disk.trace.join("\n"));
    }
}

#[test]
fn a_file_with_unread_lines_that_goes_meanwhile_is_counted() {
    for is_rotated_first in [false, true] {
        let mut agent = failing_agent(SETUP, 0);
        write(&mut agent.tail.disk, LOG);
        settle(&mut agent);
        if is_rotated_first {
            rotate(&mut agent);
        }

        let path = if is_rotated_first { format!("{LOG}.1") } else { LOG.to_owned() };
        agent.tail.disk.perform(Step::Remove(path));
        write(&mut agent.tail.disk, LOG);
        settle(&mut agent);
        repair(&mut agent);
        assert_eq!(agent.tail.disk.lost_files, 1, "{}", agent.tail.disk.trace.join("\n"));
    }
}
