//! The models of a broker's log directories and their file systems.

use loggos_protocol::ids::{PartitionId, Timestamp, TopicPartition};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState, by_file_system};
use loggos_protocol::kafka::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult,
};
use serde::Serialize;

/// The file system of a log directory.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Disk {
    pub total: i64,
    pub free: i64,
    /// When it is full at the present traffic and retention.
    pub full_at: Option<Timestamp>,
}

impl Disk {
    fn of(dir: &DescribeLogDirsResult) -> Option<Self> {
        (dir.total_bytes > 0).then_some(Self {
            total: dir.total_bytes,
            free: dir.usable_bytes,
            full_at: None,
        })
    }

    pub fn percent(&self) -> i64 {
        (100.0 - 100.0 * self.free as f64 / self.total as f64) as i64
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct LogDir {
    pub path: String,
    pub health: DiskHealth,
    pub disk: Option<Disk>,
    /// The number of its replicas, and their size; `None` if it is offline.
    pub replicas: Option<usize>,
    pub bytes: Option<i64>,
    /// The replicas that move here from the broker's other directories.
    pub moves: Vec<Move>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Move {
    #[serde(flatten)]
    pub id: TopicPartition,
    pub copied_bytes: i64,
    pub offset_lag: i64,
}

impl LogDir {
    fn new(dir: &DescribeLogDirsResult) -> Self {
        let is_online = dir.error_code == 0;
        let futures = logs(dir).filter(|(_, log)| log.is_future_key);
        let moves = futures.map(|(id, log)| Move {
            id,
            copied_bytes: log.partition_size,
            offset_lag: log.offset_lag,
        });

        Self {
            path: dir.log_dir.as_str().to_owned(),
            health: DiskHealth::of(dir),
            disk: Disk::of(dir),
            replicas: is_online.then(|| sizes(dir).count()),
            bytes: is_online.then(|| sizes(dir).map(|(_, size)| size).fold(0, i64::saturating_add)),
            moves: moves.collect(),
        }
    }
}

/// A broker's DescribeLogDirs response.
pub struct LogDirs {
    /// By path.
    pub dirs: Vec<LogDir>,
    /// The fullest of its disks.
    pub disk: Option<Disk>,
    pub is_offline: bool,
    /// The health of the first disk that isn't healthy.
    pub health: DiskHealth,
    pub replicas: Vec<(TopicPartition, i64)>,
    pub file_systems: Vec<FileSystem>,
}

/// The replicas that compete for one disk's space, with their sizes.
pub struct FileSystem {
    pub free: i64,
    pub replicas: Vec<(TopicPartition, i64)>,
}

impl LogDirs {
    /// Combines a broker's directories.
    pub fn new(results: &[DescribeLogDirsResult]) -> Self {
        let mut dirs: Vec<_> = results.iter().map(LogDir::new).collect();
        dirs.sort_by(|one, other| one.path.cmp(&other.path));

        let file_systems = by_file_system(results).into_iter().filter_map(|sharing| {
            let free = sharing.iter().copied().find_map(Disk::of)?.free;
            Some(FileSystem { free, replicas: sharing.into_iter().flat_map(sizes).collect() })
        });
        let unhealthy = results.iter().map(DiskHealth::of).find(|health| health.state != DiskState::Healthy);

        Self {
            dirs,
            disk: results.iter().filter_map(Disk::of).max_by_key(Disk::percent),
            is_offline: results.iter().any(|dir| dir.error_code != 0),
            health: unhealthy.unwrap_or_default(),
            replicas: results.iter().flat_map(sizes).collect(),
            file_systems: file_systems.collect(),
        }
    }
}

fn logs(dir: &DescribeLogDirsResult) -> impl Iterator<Item = (TopicPartition, &DescribeLogDirsPartition)> {
    dir.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |log| {
            (TopicPartition::new(topic.name.as_str(), PartitionId::new(log.partition_index)), log)
        })
    })
}

/// A directory's replicas. A future log is none until its move ends.
fn sizes(dir: &DescribeLogDirsResult) -> impl Iterator<Item = (TopicPartition, i64)> {
    logs(dir).filter(|(_, log)| !log.is_future_key).map(|(id, log)| (id, log.partition_size))
}

#[cfg(test)]
mod tests {
    use loggos_protocol::kafka::messages::describe_log_dirs_response::DescribeLogDirsTopic;

    use super::*;

    #[test]
    fn a_future_log_is_a_move_and_no_replica() {
        let results = [(10, false), (3, true)].map(|(size, is_future)| {
            let log =
                DescribeLogDirsPartition::default().with_partition_size(size).with_is_future_key(is_future);
            let topic = DescribeLogDirsTopic::default().with_partitions(vec![log]);
            DescribeLogDirsResult::default().with_total_bytes(100).with_topics(vec![topic])
        });

        let all = LogDirs::new(&results);
        assert_eq!(Vec::from_iter(all.replicas.iter().map(|(_, size)| *size)), [10]);
        assert_eq!(Vec::from_iter(all.file_systems.iter().map(|one| one.replicas.len())), [1, 0]);
        assert_eq!((all.dirs[1].replicas, all.dirs[1].moves[0].copied_bytes), (Some(0), 3));
    }
}
