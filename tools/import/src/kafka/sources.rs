//! Reads the paths of the command line: Kafka's directories, ZooKeeper's, and other machines' summaries.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use loggos_log::import::{self, KafkaBatches, KafkaPartition};
use loggos_protocol::ids::{BrokerId, Offset};
use loggos_protocol::internal::METADATA_TOPIC;
use loggos_storage::disk::FsDisk;
use loggos_trust::client::properties::Properties;
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::error::Error;
use super::metadata::{Metadata, OFFSETS_TOPIC};
use super::plan::is_coordinators;
use super::reader::DecodeError;
use super::summary::{CoordinatorState, Node, Replica, Summary, ZooKeeper};
use super::{kraft, offsets, transactions, zookeeper_mode};
use crate::zookeeper;

const META_PROPERTIES: &str = "meta.properties";
const REPLAY_THREADS: usize = 8;

#[derive(Default)]
pub struct Sources {
    pub summary: Summary,
    /// The nodes whose directories are on this machine.
    pub local: BTreeMap<BrokerId, LocalNode>,
    /// All directories that were read.
    pub dirs: Vec<PathBuf>,
    /// Those with Kafka's partitions and ZooKeeper's transaction logs.
    pub log_dirs: Vec<PathBuf>,
}

#[derive(Default)]
pub struct LocalNode {
    /// Without KRaft's log.
    pub partitions: Vec<KafkaPartition>,
    /// Its `log.dirs`: all its directories except one with only KRaft's log.
    pub log_dirs: Vec<PathBuf>,
    /// Directories that are no replicas.
    pub skipped: Vec<PathBuf>,
    /// The directory of each partition by its name, and of KRaft's log.
    seen: BTreeMap<String, PathBuf>,
}

impl Sources {
    /// Only a dry run may read a Kafka that runs.
    pub fn read(
        paths: &[PathBuf],
        zookeeper_log_dir: Option<&Path>,
        is_dry_run: bool,
    ) -> Result<Self, Error> {
        let mut kafka = Vec::new();
        let mut zookeepers = Vec::new();
        let mut summaries = Vec::new();
        let mut sources = Self::default();
        let mut seen = BTreeSet::new();
        for path in paths {
            // One directory may be in `log.dirs` and be `metadata.log.dir`.
            if !seen.insert(path.canonicalize().map_err(Error::io(path))?) {
                continue;
            }
            if !path.is_dir() {
                summaries.push(path);
                continue;
            }
            let exists = |name| path.join(name).try_exists().map_err(Error::io(path));
            match (exists(META_PROPERTIES)?, exists("version-2")?) {
                (true, _) => kafka.push(path),
                (false, true) => zookeepers.push(path),
                (false, false) => return Err(Error::UnknownDirectory(path.clone())),
            }
            sources.dirs.push(path.clone());
        }

        if zookeeper_log_dir.is_some() && zookeepers.len() != 1 {
            return Err(Error::ZooKeeperLogDir);
        }
        sources.dirs.extend(zookeeper_log_dir.map(Path::to_owned));
        if !is_dry_run {
            sources.check_stopped()?;
        }

        sources.log_dirs = kafka.iter().copied().cloned().collect();
        for dir in kafka {
            sources.add_log_dir(dir)?;
        }
        for dir in zookeepers {
            sources.add_zookeeper(dir, zookeeper_log_dir)?;
            let logs = zookeeper_log_dir.unwrap_or(dir);
            let versioned = logs.join("version-2");
            sources.log_dirs.push(if versioned.is_dir() { versioned } else { logs.to_owned() });
        }

        for file in summaries {
            let bytes = fs::read(file).map_err(Error::io(file))?;
            sources.summary.merge(&bytes).map_err(|error| Error::Summary(file.clone(), error))?;
        }
        Ok(sources)
    }

    /// Fails if a process holds Kafka's lock, a POSIX record lock, on one of the directories.
    pub fn check_stopped(&self) -> Result<(), Error> {
        for dir in &self.dirs {
            let path = dir.join(".lock");
            let file = match File::open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened.map_err(Error::io(&path))?,
            };

            let holder = fcntl_getlk(&file, &Flock::from(FlockType::WriteLock));
            if let Some(lock) = holder.map_err(|error| Error::Io(path.clone(), error.into()))? {
                let process = lock.pid.map_or("unknown".to_owned(), |pid| pid.as_raw_nonzero().to_string());
                return Err(Error::Running(dir.clone(), process));
            }
        }
        Ok(())
    }

    fn add_log_dir(&mut self, dir: &Path) -> Result<(), Error> {
        let (id, described) = identity(&dir.join(META_PROPERTIES))?;
        let new = || described.clone();
        let node = self.summary.nodes.entry(id).or_insert_with(new);
        let local = self.local.entry(id).or_default();
        if node.cluster_id != described.cluster_id {
            return Err(Error::OtherCluster(dir.to_owned()));
        }

        let listed = import::list(&FsDisk, dir)?;
        local.skipped.extend(listed.skipped);
        if !matches!(&listed.partitions[..], [only] if only.topic.as_str() == METADATA_TOPIC) {
            local.log_dirs.push(dir.to_owned());
        }

        let states = coordinator_states(&listed.partitions)?;
        for (partition, state) in listed.partitions.into_iter().zip(states) {
            let name = format!("{}-{}", partition.topic, partition.partition);
            if let Some(other) = local.seen.insert(name.clone(), dir.to_owned()) {
                return Err(Error::Duplicate(other, dir.to_owned(), name));
            }
            if partition.topic.as_str() == METADATA_TOPIC {
                // A broker in ZooKeeper mode has it from a migration that is unfinished or was rolled back.
                match described.is_kraft {
                    true => node.metadata = Some(kraft_metadata(&partition.dir)?),
                    false => local.skipped.push(partition.dir),
                }
                continue;
            }

            let replica = Replica { topic_id: partition.topic_id.map(|id| id.to_string()), state };
            node.replicas.entry(partition.topic.clone()).or_default().insert(partition.partition, replica);
            local.partitions.push(partition);
        }
        Ok(())
    }

    fn add_zookeeper(&mut self, dir: &Path, log_dir: Option<&Path>) -> Result<(), Error> {
        let tree = zookeeper::read(dir, log_dir)?;
        let only = self.summary.nodes.values().find_map(|node| node.cluster_id.as_deref());
        let server = ZooKeeper {
            voters: zookeeper_mode::voters(&tree),
            clusters: zookeeper_mode::clusters(&tree, only)?,
        };
        // A standalone server has no id.
        let id = fs::read_to_string(dir.join("myid")).ok().and_then(|text| text.trim().parse().ok());
        self.summary.zookeepers.insert(id.unwrap_or(0), server);
        Ok(())
    }
}

/// The node that a `meta.properties` describes.
fn identity(file: &Path) -> Result<(BrokerId, Node), Error> {
    let malformed = || Error::Decode(file.to_owned(), DecodeError::Malformed);
    let properties = Properties::parse(&fs::read(file).map_err(Error::io(file))?).map_err(|_| malformed())?;
    let number = |key| properties.get(key).and_then(|text| text.parse::<i32>().ok()).ok_or_else(malformed);
    let (id, is_kraft) = match number("version")? {
        0 => (number("broker.id")?, false),
        1 => (number("node.id")?, true),
        other => return Err(Error::decode(file)(DecodeError::UnknownVersion(META_PROPERTIES, other.into()))),
    };
    let cluster_id = properties.get("cluster.id").map(str::to_owned);
    Ok((BrokerId::new(id), Node { cluster_id, is_kraft, ..Node::default() }))
}

fn kraft_metadata(dir: &Path) -> Result<Metadata, Error> {
    let mut replay = kraft::Replay::default();
    if let Some((end, epoch, file)) = newest_snapshot(dir).map_err(Error::io(dir))? {
        replay = kraft::Replay::of_snapshot(end, epoch);
        for batch in KafkaBatches::of_file(&FsDisk, &file)? {
            replay.snapshot_batch(&batch?).map_err(Error::decode(&file))?;
        }
    }

    for batch in KafkaBatches::of_dir(&FsDisk, dir, replay.end())? {
        replay.log_batch(&batch?).map_err(Error::decode(dir))?;
    }

    let mut metadata = replay.finish().map_err(Error::decode(dir))?;
    metadata.controllers.extend(static_voters(dir));
    Ok(metadata)
}

/// The end offset, epoch and path of the last `<offset>-<epoch>.checkpoint`.
fn newest_snapshot(dir: &Path) -> io::Result<Option<(Offset, i32, PathBuf)>> {
    let parse = |path: PathBuf| -> Option<(Offset, i32, PathBuf)> {
        let (end, epoch) = path.file_name()?.to_str()?.strip_suffix(".checkpoint")?.split_once('-')?;
        Some((Offset::new(end.parse().ok()?), epoch.parse().ok()?, path.clone()))
    };
    let paths: Vec<PathBuf> = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    Ok(paths.into_iter().filter_map(parse).max())
}

/// The voters in `quorum-state`. Controllers register in the log only since Kafka 3.7.
fn static_voters(dir: &Path) -> Vec<BrokerId> {
    let bytes = fs::read(dir.join("quorum-state")).unwrap_or_default();
    let state: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let ids =
        state["currentVoters"].as_array().into_iter().flatten().filter_map(|voter| voter["voterId"].as_i64());
    ids.filter_map(|id| i32::try_from(id).ok()).map(BrokerId::new).collect()
}

/// Replays the coordinators' partitions among these, which are read in full and can have gigabytes.
fn coordinator_states(partitions: &[KafkaPartition]) -> Result<Vec<Option<CoordinatorState>>, Error> {
    let mut states = vec![None; partitions.len()];
    let mut due: Vec<_> =
        partitions.iter().zip(&mut states).filter(|(one, _)| is_coordinators(one.topic.as_str())).collect();

    let share = due.len().div_ceil(REPLAY_THREADS).max(1);
    let replay = |chunk: &mut [(&KafkaPartition, &mut Option<CoordinatorState>)]| -> Result<(), Error> {
        for (partition, state) in chunk {
            **state = Some(coordinator_state(partition)?);
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = due.chunks_mut(share).map(|chunk| scope.spawn(move || replay(chunk))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a replay doesn't panic"))
    })?;
    Ok(states)
}

fn coordinator_state(partition: &KafkaPartition) -> Result<CoordinatorState, Error> {
    let mut state = CoordinatorState::default();
    let mut offsets = offsets::Replay::default();
    for batch in KafkaBatches::of_dir(&FsDisk, &partition.dir, partition.log_start)? {
        let batch = batch?;
        state.last_batch = Some((batch.header.leader_epoch, batch.header.base_offset));
        let replayed = match partition.topic.as_str() {
            OFFSETS_TOPIC => offsets.batch(&batch),
            _ => transactions::replay(&mut state.transactions, &batch),
        };
        replayed.map_err(Error::decode(&partition.dir))?;
    }
    Ok(CoordinatorState { groups: offsets.finish(), ..state })
}
