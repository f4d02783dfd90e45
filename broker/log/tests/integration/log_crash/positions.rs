//! Readers continue at remembered positions while the log is truncated and refilled with other batches.

use super::*;

#[test]
fn a_remembered_position_is_never_that_of_a_truncated_batch() {
    for seed in 0..4 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let disk = SimDisk::new(seed, Faults::default());
        let dir = open(&disk).expect("opens");
        let log = create_log(&dir, 0);
        let mut unsent = Vec::new();

        for producer in 0..10 {
            for sequence in 0..12 - log.log_end().raw() {
                let value = rng.random_range(0..100);
                let batch = batch_of(producer, value..value + 1, sequence as i32);
                log.append_as_leader(batch, LeaderEpoch::new(0), NOW).expect("appended");
            }

            // Responses from before the truncation are sent only now.
            for slice in unsent.drain(..) {
                let _ = loggos_log::LogSlice::read(&slice);
            }

            // Backwards, so that each read meets the positions of the last round and leaves one behind.
            for offset in (0..12).rev() {
                assert_eq!(batch_start(&log, offset), Some(offset), "seed {seed}");
                let limit = (rng.random_range(1..1500), true);
                unsent.extend(log.read(Offset::new(offset), log.log_end(), limit).expect("read"));
            }
            assert_eq!(contents(&log).len(), 12, "seed {seed}");

            log.truncate_to(Offset::new(rng.random_range(1..12))).expect("truncated");
        }
    }
}
