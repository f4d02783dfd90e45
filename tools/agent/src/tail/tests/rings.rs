//! A rotator that reuses its numbers in a ring, as the JVM does.

use std::collections::BTreeMap;

use super::accounting::{SETUP, settle, write};
use super::agent::Agent;
use super::simulation::{LOG, Setup, Simulation, Step};

fn rotate(disk: &mut Simulation, number: usize) {
    disk.perform(Step::Rename(LOG.into(), format!("{LOG}.{number}")));
    write(disk, LOG);
}

#[test]
fn a_ring_is_read_in_its_order_wherever_a_stop_begins_and_ends() {
    for size in [2, 3, 5] {
        for (seen, missed) in (0..=2 * size).flat_map(|seen| (2..=size + 1).map(move |n| (seen, n))) {
            let disk = Simulation::new(Setup { pattern: LOG, ..SETUP }, 0);
            let mut agent = Agent::start(disk, BTreeMap::new(), Vec::new());
            write(&mut agent.tail.disk, LOG);
            settle(&mut agent);
            for turn in 0..seen {
                rotate(&mut agent.tail.disk, turn % size);
                (0..2).for_each(|_| settle(&mut agent));
            }

            let mut committed = agent.commit();
            (seen..seen + missed).for_each(|turn| rotate(&mut agent.tail.disk, turn % size));
            let mut agent = agent.restart(&mut committed);
            settle(&mut agent);

            let disk = &agent.tail.disk;
            let expected = Vec::from_iter((0..disk.written).map(|number| format!("{LOG} {number:06}")));
            assert_eq!(agent.delivered, expected, "{size} files, {seen} rotations seen, {missed} missed");
            assert_eq!(disk.lost_files, usize::from(missed > size));
        }
    }
}
