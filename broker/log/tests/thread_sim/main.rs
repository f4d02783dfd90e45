//! One `LogDir` with its real threads, locks and waits, under a seeded scheduler and on a simulated disk
//! (decision 0072). A deadlock, a wait without an end, a panic or a lost record fails the seed.
//!
//! | file | job |
//! |---|---|
//! | `scheduler` | which thread runs, and the virtual time |
//! | `plan` | the configs, operations and faults that a seed draws for each start |
//! | `machine` | starts, crashes and a full disk |
//! | `client` | a thread that creates, writes, truncates and deletes one topic |
//! | `oracle` | what its log may hold |
//! | `planted` | deliberate bugs for the scheduler |
//! | `slow_checkpoint` | a full ring behind a checkpoint that takes seconds |

#![cfg(debug_assertions)]
#![allow(clippy::unwrap_used, reason = "a panic fails the seed")]

mod client;
mod machine;
mod oracle;
mod plan;
mod planted;
mod scheduler;
mod slow_checkpoint;

use loggos_seeds::Seeds;

fn run(seed: u64) -> scheduler::Trace {
    scheduler::run(seed, move || machine::run(seed)).unwrap_or_else(|failure| panic!("{failure}"))
}

/// Prints a step of a seed that is replayed.
#[expect(clippy::print_stderr, reason = "a replay shows its steps")]
fn trace(step: std::fmt::Arguments<'_>) {
    if Seeds::first(0).is_replay() {
        eprintln!("{step}");
    }
}

#[test]
fn no_thread_gets_stuck_and_nothing_is_lost_with_many_seeds() {
    let seeds = Seeds::first(4);
    seeds.run(seeds.all(), run);
}

#[test]
fn a_seed_gives_the_same_schedule_twice() {
    let seeds = Seeds::first(1);
    seeds.run(seeds.all(), |seed| assert_eq!(run(seed), run(seed)));
}
