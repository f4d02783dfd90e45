//! Requests whose fields are each valid, but fit neither each other nor the state: another member's id, a
//! changed instance id, a stale epoch, partitions that don't exist. No state machine may panic, at once or
//! at a later deadline, each request must get one response, and a correct client must succeed afterwards.
//!
//! `LOGGOS_SEEDS` sets the number of seeds, and `LOGGOS_SEED` replays one.

mod group_requests;
mod groups;
mod transactions;

use loggos_seeds::Seeds;
use rand::prelude::*;
use rand::rngs::SmallRng;

fn for_each_seed(default_count: u64, run: impl Fn(Dice)) {
    let seeds = Seeds::first(default_count);
    seeds.run(seeds.all(), |seed| run(Dice(SmallRng::seed_from_u64(seed))));
}

struct Dice(SmallRng);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0.random_range(0..limit)
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())].clone()
    }

    fn maybe<T: Clone>(&mut self, values: &[T]) -> Option<T> {
        self.one_in(2).then(|| self.pick(values))
    }

    /// Up to `most` values, in any order and with repetitions.
    fn some<T: Clone>(&mut self, most: usize, values: &[T]) -> Vec<T> {
        (0..self.below(most + 1)).map(|_| self.pick(values)).collect()
    }
}
