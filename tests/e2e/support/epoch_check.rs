//! The replicas' leader epoch histories, read from the checkpoints of stopped servers. A follower uses them
//! to find where its log has diverged, so all replicas of a partition must agree.

use std::collections::BTreeMap;

use loggos_harness::Server;

/// The part of a checkpoint that is checked; docs/internals/formats.md has all of it.
#[derive(serde::Deserialize)]
struct Checkpoint {
    logs: Vec<Replica>,
}

/// Its record of a replica.
#[derive(Clone, Debug, serde::Deserialize)]
struct Replica {
    topic: String,
    partition: i32,
    start: i64,
    end: i64,
    /// Leader epochs with their first offsets.
    epochs: Vec<(i32, i64)>,
}

impl Replica {
    /// Its epochs between two offsets that it has; the first one may have begun earlier.
    fn between(&self, start: i64, end: i64) -> Vec<(i32, i64)> {
        let before = self.epochs.partition_point(|(_, first)| *first <= start).saturating_sub(1);
        let known = self.epochs[before..].iter().filter(|(_, first)| *first < end);
        known.map(|(epoch, first)| (*epoch, *first.max(&start))).collect()
    }
}

/// Panics unless the three replicas of each partition have the same epochs for their common offsets. The
/// servers must have stopped cleanly. Returns the smallest number of epochs of a partition.
pub fn epochs_agree(servers: &[Server], topic: &str, partitions: usize) -> usize {
    let mut kept: BTreeMap<i32, Vec<Replica>> = BTreeMap::new();
    for server in servers {
        let text =
            std::fs::read_to_string(server.data_dir().join("broker/checkpoint")).expect("a checkpoint");
        let checkpoint = text.lines().next().expect("a line of JSON");
        let checkpoint: Checkpoint =
            serde_json::from_str(checkpoint).expect("as docs/internals/formats.md says");
        for replica in checkpoint.logs.into_iter().filter(|replica| replica.topic == topic) {
            kept.entry(replica.partition).or_default().push(replica);
        }
    }
    assert_eq!(kept.len(), partitions, "partitions of {topic}");
    let counts = kept.values().map(|replicas| {
        assert_eq!(replicas.len(), 3, "{replicas:?}");
        common(replicas).unwrap_or_else(|| panic!("replicas report different epochs: {replicas:?}")).len()
    });
    counts.min().expect("a partition")
}

/// The epochs of the offsets that all replicas have, if they agree.
fn common(replicas: &[Replica]) -> Option<Vec<(i32, i64)>> {
    let start = replicas.iter().map(|replica| replica.start).max()?;
    let end = replicas.iter().map(|replica| replica.end).min()?;
    let mut histories = replicas.iter().map(|replica| replica.between(start, end));
    let first = histories.next()?;
    histories.all(|others| others == first).then_some(first)
}

#[test]
fn replicas_with_other_epochs_are_found() {
    let replica = |start, end, epochs: &[(i32, i64)]| Replica {
        topic: "t".to_owned(),
        partition: 0,
        start,
        end,
        epochs: epochs.to_vec(),
    };
    let whole = replica(0, 40, &[(1, 0), (3, 10), (4, 25)]);
    let common = |other: Replica| common(&[whole.clone(), other]);
    assert_eq!(common(whole.clone()), Some(whole.epochs.clone()));
    // A replica that starts later, has less, or leads in an epoch without records still agrees.
    assert_eq!(common(replica(12, 25, &[(3, 12)])), Some(vec![(3, 12)]));
    assert_eq!(common(replica(0, 40, &[(1, 0), (3, 10), (4, 25), (7, 40)])), Some(whole.epochs.clone()));
    for wrong in [&[(1, 0), (4, 25)][..], &[(1, 0), (3, 11), (4, 25)], &[(1, 0), (2, 10), (4, 25)], &[]] {
        assert_eq!(common(replica(0, 40, wrong)), None, "{wrong:?}");
    }
}
