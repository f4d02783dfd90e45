//! The log directories that a seed draws for the servers, and moves of replicas between them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_harness::Server;
use loggos_harness::wire::Client;
use loggos_protocol::kafka::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use loggos_protocol::kafka::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use rand::prelude::*;
use rand::rngs::SmallRng;

const TIMEOUT: Duration = Duration::from_secs(2);

/// A server's directories. All are in `<data-dir>/broker`, so that a fault copies or replaces them together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    log_dirs: usize,
    has_journal_dir: bool,
}

impl Layout {
    /// What a server has without flags.
    pub(super) const DEFAULT: Self = Self { log_dirs: 1, has_journal_dir: false };

    pub(super) fn draw(rng: &mut SmallRng) -> Self {
        Self { log_dirs: rng.random_range(1..=3), has_journal_dir: rng.random_ratio(1, 3) }
    }

    pub(super) fn log_dirs(self, data_dir: &Path) -> Vec<PathBuf> {
        if self == Self::DEFAULT {
            return vec![data_dir.join("broker")];
        }
        (0..self.log_dirs).map(|number| data_dir.join(format!("broker/logs-{number}"))).collect()
    }

    pub(super) fn flags(self, data_dir: &Path) -> Vec<String> {
        let mut flags = Vec::new();
        if self != Self::DEFAULT {
            let paths: Vec<_> =
                self.log_dirs(data_dir).iter().map(|path| path.display().to_string()).collect();
            flags.extend(["--log-dirs".to_owned(), paths.join(",")]);
        }
        if self.has_journal_dir {
            flags
                .extend(["--journal-dir".to_owned(), data_dir.join("broker/journals").display().to_string()]);
        }
        flags
    }
}

pub(super) fn has_offline_log_dir(server: &Server) -> bool {
    let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
    Client::connect(server).call(4, &request).results.iter().any(|result| result.error_code != 0)
}

/// Moves replicas of all topics between log directories. Any request may fail during the faults.
pub(super) struct Moves {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Moves {
    pub(super) fn start(brokers: Vec<SocketAddr>, seed: u64) -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut rng = SmallRng::seed_from_u64(seed);
            loop {
                let pause = Duration::from_millis(rng.random_range(0..1_500));
                if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    return;
                }

                let broker = *brokers.choose(&mut rng).expect("a broker");
                let is_accepted = move_replica(broker, &mut rng).is_some();
                loggos_seeds::reached("move between log directories", is_accepted.into());
            }
        });
        Self { stop, thread }
    }

    pub(super) fn end(self) {
        drop(self.stop);
        self.thread.join().expect("no panic");
    }
}

fn move_replica(broker: SocketAddr, rng: &mut SmallRng) -> Option<()> {
    let mut client = Client::try_connect(broker, TIMEOUT).ok()?;
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let mut directories = client.try_call(4, &request).ok()?.results;
    directories.shuffle(rng);

    let [source, target] = directories.first_chunk()?;
    let topic = source.topics.choose(rng)?;
    let partition = topic.partitions.choose(rng)?.partition_index;

    let moved =
        AlterReplicaLogDirTopic::default().with_name(topic.name.clone()).with_partitions(vec![partition]);
    let moved = AlterReplicaLogDir::default().with_path(target.log_dir.clone()).with_topics(vec![moved]);
    let response = client.try_call(2, &AlterReplicaLogDirsRequest::default().with_dirs(vec![moved])).ok()?;
    (response.results[0].partitions[0].error_code == 0).then_some(())
}
