//! The balancer's decisions, reassignments and elections on real views, in virtual time. Brokers come, go,
//! stall, fill and retire, reports are missing, and controllers die or are deposed between a round's writes.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | The faults, and what must hold after them |
//! | `world` | The registry, the brokers and their replicas, with the invariants of each write |
//! | `controller` | Elections, completions, and a round in steps |

#![allow(clippy::unwrap_used, reason = "a panic fails the seed")]

mod controller;
mod world;

use loggos_control::balancer::recent_moves::KEPT_FOR;
use loggos_planner::BrokerState;
use loggos_protocol::ids::BrokerId;
use loggos_seeds::{Seeds, reached, sized};
use rand::RngExt;
use rand::seq::IndexedRandom;

use controller::{BROKER_TIMEOUT_TICKS, Controller};
use world::{DISK_BYTES, World};

const SLICE: u64 = 6;
const FAULT_TICKS: usize = 200;
const CONVERGENCE_TICKS_MAX: usize = 3000;

#[test]
fn the_balancer_loses_nothing_and_converges() {
    let seeds = Seeds::first(100);
    seeds.run(seeds.slice(SLICE), simulate);
}

#[test]
fn the_balancer_loses_nothing_and_converges_with_many_seeds() {
    let seeds = Seeds::first(sized(12, 100));
    seeds.run(seeds.after_slice(SLICE), simulate);
}

struct Simulation {
    world: World,
    controller: Controller,
    destroyed: Option<BrokerId>,
    retired: Option<BrokerId>,
}

fn simulate(seed: u64) {
    let mut simulation = Simulation {
        world: World::draw(seed),
        controller: Controller::new(),
        destroyed: None,
        retired: None,
    };

    let fault_chance = *[0.03, 0.1, 0.3].choose(&mut simulation.world.random).unwrap();
    for _ in 0..FAULT_TICKS {
        if simulation.world.random.random_bool(fault_chance) {
            simulation.fault();
        }
        simulation.tick();
    }

    simulation.heal();
    simulation.converge();

    // Disks that were relieved have been emptied, and the moves away from them are kept for a day.
    simulation.world.now += KEPT_FOR;
    simulation.converge();

    // Only a request moves sole copies.
    simulation.world.view.broker_states.is_balance_requested = true;
    simulation.converge();
    simulation.world.view.broker_states.is_balance_requested = false;
    simulation.check_placement();
    simulation.restart_each_broker();
}

impl Simulation {
    fn tick(&mut self) {
        self.world.tick();
        self.controller.tick(&mut self.world);
    }

    fn fault(&mut self) {
        let world = &mut self.world;
        let broker = *world.broker_ids().choose(&mut world.random).unwrap();
        if self.destroyed == Some(broker) {
            return;
        }

        match world.random.random_range(0..15) {
            0 | 1 => world.stop(broker),
            2 => world.stop(world.view.controller.unwrap_or(broker)),
            3 => self.controller.depose(world),
            4 if self.destroyed.is_none() && world.can_spare(broker) => {
                reached("destroyed", 1);
                self.destroyed = Some(broker);
                world.stop(broker);
            }
            5 if self.retired.is_none() => {
                self.retired = Some(broker);
                world.view.broker_states.set(broker, BrokerState::Retiring);
            }
            6 => {
                let states = [BrokerState::Maintenance, BrokerState::Drained, BrokerState::Active];
                world.view.broker_states.set(broker, *states.choose(&mut world.random).unwrap());
                self.retired.take_if(|retired| *retired == broker);
            }
            7 => {
                let percent = world.random.random_range(70..100);
                world.fill(broker, DISK_BYTES / 100 * percent);
            }
            8 => {
                let is_stuck = world.random.random_bool(0.5);
                world.set_stuck(broker, is_stuck);
            }
            _ => world.start(broker),
        }
    }

    /// Ends all faults but the loss of one broker and the retirement of one.
    fn heal(&mut self) {
        for broker in self.world.broker_ids() {
            self.world.fill(broker, 0);
            self.world.set_stuck(broker, false);
            if self.retired != Some(broker) {
                self.world.view.broker_states.set(broker, BrokerState::Active);
            }
            if self.destroyed != Some(broker) {
                self.world.start(broker);
            }
        }
    }

    /// Runs until nothing has moved for longer than any of the balancer's waits.
    fn converge(&mut self) {
        let mut quiet_ticks = 0;
        for _ in 0..CONVERGENCE_TICKS_MAX {
            let move_count = self.controller.move_count;
            self.tick();

            let is_quiet = self.controller.move_count == move_count && self.world.is_in_sync();
            quiet_ticks = if is_quiet { quiet_ticks + 1 } else { 0 };
            if quiet_ticks > 2 * BROKER_TIMEOUT_TICKS {
                return;
            }
        }
        panic!("no convergence: {:?} in {:?}", self.controller.last_plan, self.world.view);
    }

    fn check_placement(&self) {
        let view = &self.world.view;
        for gone in self.destroyed.iter().chain(&self.retired) {
            assert!(!view.replica_counts.contains_key(gone), "broker {gone} keeps replicas");
        }
        for (key, partition) in self.world.partitions() {
            assert_eq!(partition.replicas.len(), self.world.final_factor(&key), "{key:?}");
        }

        if view.brokers.values().all(|broker| broker.rack.is_none()) {
            let count = |broker| view.replica_counts.get(&broker).map_or(0, |counts| counts.all);
            let counts: Vec<usize> = view.staying_brokers().map(count).collect();
            let mean = counts.iter().sum::<usize>() as f64 / counts.len() as f64;
            let is_close = |count: &usize| (*count as f64 - mean).abs() <= (mean / 10.0).max(1.0) + 1e-9;
            assert!(counts.iter().all(is_close), "uneven: {counts:?}");
        }
    }

    fn restart_each_broker(&mut self) {
        self.controller.must_rest = true;
        let live: Vec<BrokerId> = self.world.view.brokers.keys().copied().collect();
        for broker in live {
            self.world.stop(broker);
            for _ in 0..self.world.random.random_range(1..BROKER_TIMEOUT_TICKS - 2) {
                self.tick();
            }

            self.world.start(broker);
            for _ in 0..self.world.random.random_range(1..15) {
                self.tick();
            }
        }

        self.converge();
    }
}
