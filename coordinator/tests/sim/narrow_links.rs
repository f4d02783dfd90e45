//! Bursts of large entries on narrow links cost no election, and each entry crosses each link once.

use bytes::Bytes;
use loggos_coordinator::paxos::ballot::ServerId;
use loggos_coordinator::paxos::event::{PaxosEvent, PaxosOptions};
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;
use loggos_coordinator::tree::{TreeCommand, TreeWrite};
use loggos_protocol::ids::SessionId;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::coverage::Seen;
use crate::network::Conditions;
use crate::plan::{Plan, SECOND};
use crate::replica::{ConnectionFence, SessionStamp};
use crate::world::{Step, World};

const ENTRIES: u64 = 30;
const ENTRY_BYTES: usize = 900_000;

impl World {
    /// Has `server` propose `count` entries of `bytes` each. Their session is unknown, so none is stored.
    pub fn burst(&mut self, server: ServerId, count: u64, bytes: usize) -> Step {
        let data = Some(Bytes::from(vec![0; bytes]));
        let write = TreeWrite::SetData { path: "/large".to_owned(), data, version: -1 };
        let stamp = SessionStamp { fence: ConnectionFence(u64::MAX), number: 1 };
        let entry = TreeCommand::Write { session: SessionId::new(1), stamp, ids: Vec::new(), write }.encode();

        self.judge.facts.submitted.insert(entry.clone());
        self.run_server_if_awake(server, PaxosEvent::Propose(vec![entry; count as usize]))
    }
}

fn check(step: Step) {
    step.unwrap_or_else(|broken| panic!("{}: {}", broken.rule, broken.detail));
}

/// Three servers with the default options, without clients or faults, and their leader.
fn quiet_world(megabits: u64) -> (World, ServerId) {
    let plan = Plan {
        founders: 3,
        witness: false,
        clients: 0,
        options: PaxosOptions::default(),
        conditions: Conditions { delay: 500, megabits: Some(megabits), ..Conditions::default() },
        faults: Vec::new(),
        ..Plan::draw(&mut SmallRng::seed_from_u64(0), PlantedBugs::NONE)
    };
    let mut world = World::new(plan, megabits, false);
    check(world.run_until(2 * SECOND));
    let leader = world.leader().expect("nothing has failed");
    (world, leader)
}

#[test]
fn a_burst_costs_no_election_and_no_second_copy() {
    for (megabits, is_forwarded) in [(100, false), (100, true), (10, false), (10, true)] {
        let (mut world, leader) = quiet_world(megabits);
        let follower = ServerId::new(leader.raw() % 3 + 1);
        let before = world.judge.facts.prefix;
        let bytes = ENTRIES * ENTRY_BYTES as u64;

        check(world.burst(if is_forwarded { follower } else { leader }, ENTRIES, ENTRY_BYTES));
        check(world.run_until(world.now() + bytes * 8 / megabits + 2 * SECOND));

        let case = format!("{megabits} Mbit/s, forwarded: {is_forwarded}");
        assert_eq!(world.judge.facts.prefix.since(before), ENTRIES, "{case}");
        assert_eq!(world.judge.coverage.of(Seen::Election), 1, "{case}");
        let links = if is_forwarded { 3 } else { 2 };
        let sent = world.network.queues.bytes_sent;
        assert!(sent < links * bytes + ENTRY_BYTES as u64, "{case}: {sent} bytes");
    }
}

#[test]
fn an_election_waits_for_promises_that_outlast_its_timeout() {
    let (mut world, leader) = quiet_world(10);
    check(world.burst(leader, ENTRIES, ENTRY_BYTES));
    check(world.kill(leader));

    // A window takes 3.6 s, and crosses a link three times: proposed, promised, and proposed again.
    check(world.run_until(world.now() + 16 * SECOND));
    assert!(world.leader().is_some());
}
