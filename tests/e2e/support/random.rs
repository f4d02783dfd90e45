//! Generated data and fault timings that are the same in every run with the same `PROPTEST_RNG_SEED`.

use std::hash::Hash;

use rand::SeedableRng;
use rand::rngs::SmallRng;

/// Generators that must differ, such as those of several clients, name different streams.
pub fn seeded(stream: impl Hash) -> SmallRng {
    SmallRng::seed_from_u64(loggos_seeds::data_seed(stream))
}
