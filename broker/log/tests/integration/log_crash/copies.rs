//! Logs with `loggos.append.offsets=given`: who may append, and padding under crashes.

use loggos_config::AppendOffsets;

use super::*;

const EPOCH: LeaderEpoch = LeaderEpoch::new(1);

fn given() -> TopicConfig {
    TopicConfig { loggos_append_offsets: AppendOffsets::Given, segment_bytes: 300, ..TopicConfig::default() }
}

fn at(offset: Offset, mut batch: Batch) -> Batch {
    batch.header.give_offset(offset);
    batch
}

#[test]
fn a_copy_takes_only_given_offsets_and_an_opened_one_none() {
    let dir = open(&SimDisk::new(0, Faults::default())).expect("opens");
    let log = create_log(&dir, 0);
    let append = |batch| log.append_as_leader(batch, EPOCH, NOW);
    assert!(matches!(append(at(Offset::ZERO, batch(0..1, 0))), Err(LogError::NotNext { .. })));
    log.set_config(given());
    assert!(matches!(append(batch(0..1, 0)), Err(LogError::OffsetNotGiven)));
    assert!(matches!(append(at(Offset::new(1), batch(0..1, 0))), Err(LogError::NotNext { .. })));
    assert_eq!(append(at(Offset::ZERO, batch(0..1, 0))).expect("appended").end, Offset::new(1));
}

#[test]
fn flushed_padding_survives_a_crash() {
    for seed in 0..SEEDS * 10 {
        let (mut rng, disk) = (SmallRng::seed_from_u64(seed), SimDisk::new(seed, Faults::default()));
        let dir = open(&disk).expect("opens");
        let log = create_log(&dir, 0);
        log.set_config(given());
        let mut appended = Vec::new();
        for value in 0..rng.random_range(1..12u64) {
            let delta = [0, 3, 100_000_000, i32::MAX - 1][rng.random_range(0..4usize)];
            let next = match rng.random_bool(0.6) {
                true => Batch::placeholder(Offset::ZERO, delta, EPOCH),
                false => batch_of(value as i64, value..value + 1, 0),
            };
            let end =
                log.append_as_leader(at(log.log_end(), next.clone()), EPOCH, NOW).expect("appended").end;
            appended.push((end, next.payload));
            if rng.random_bool(0.2) {
                dir.checkpoint().expect("space");
            }
        }
        let end = log.flushed_end();
        assert_eq!(end, log.log_end());
        let survivor = disk.after_crash(seed, Faults::default());
        let dir = open(&survivor).expect("opens");
        let log = find(&dir, 0).expect("there");
        let (mut found, mut next) = (Vec::new(), Offset::ZERO);
        while let Some(mut slice) = log.read(next, end, (4096, true)).expect("readable") {
            slice.check().expect("whole");
            for batch in split(slice.read().expect("read")).map(|batch| batch.expect("whole")) {
                assert_eq!(batch.header.base_offset, next);
                next = batch.header.next_offset();
                found.push((next, batch.payload));
            }
        }
        assert_eq!((log.log_end(), found), (end, appended), "seed {seed}");
    }
}
