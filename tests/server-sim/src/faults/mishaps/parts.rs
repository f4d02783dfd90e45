//! What the operator does to the files of a stopped server.

use crate::cluster::{Cluster, Standing};
use crate::faults::Faults;
use crate::kernel::agenda::Host;
use crate::kernel::disk::File;
use crate::kernel::mounts::Mounts;
use crate::layout::{COORDINATOR_DIR, DATA_DIR};
use crate::mishap::{Flaw, Part, WrongPart};
use crate::oracle::{Promises, Records};
use crate::plan::TopicPlan;
use crate::servers;

/// The content for a server's directory, while it is in the operator's hands.
pub struct Held {
    pub host: Host,
    pub directory: String,
    pub files: Vec<File>,
}

/// The disks of a cluster at one moment.
pub struct Backup {
    /// By their hosts.
    machines: Vec<Mounts>,
    /// The records that were acknowledged by then.
    pub records: Records,
}

#[derive(Clone, Copy, Debug)]
pub enum Corruption {
    LostJournal,
    CorruptCheckpoint,
    CorruptSegments,
    LostVotes,
    LostIdentity,
}

impl Corruption {
    fn hits(self, file: &File) -> bool {
        let has_bytes = file.inode.len() > 0;
        match self {
            Self::LostJournal => file.path.ends_with(".journal"),
            Self::CorruptCheckpoint => has_bytes && file.path.starts_with("/checkpoint"),
            Self::CorruptSegments => has_bytes && file.path.ends_with(".log"),
            Self::LostVotes => file.path.contains("/votes"),
            Self::LostIdentity => file.path.ends_with("/identity"),
        }
    }
}

impl Faults<'_> {
    /// Copies all disks at once, with what their page caches hold.
    pub(super) fn back_up(&self) -> Backup {
        let machines = self.world.members().into_iter().map(|host| self.mounts_of(host)).collect();
        Backup { machines, records: self.world.oracle().committed_records() }
    }

    pub(super) fn mounts_of(&self, host: Host) -> Mounts {
        self.hardware(host).mounts.clone()
    }

    /// Lets a lone server found a cluster on the first machine, and leaves that machine empty again.
    pub(super) async fn run_foreign_cluster(&self) -> Backup {
        let world = self.world;
        world.note("another cluster runs first");
        world.cluster().is_private = true;
        world.cluster().servers[0].standing = Standing::Member;
        servers::start(world, 0);

        let topic = TopicPlan { replicas: None, min_in_sync: 1, ..world.plan.topics[0].clone() };
        self.create_topic(&topic).await;
        self.write_some().await;
        servers::stop(world, 0).await;

        let machines = vec![self.mounts_of(0); world.plan.founders];
        let records = world.oracle().committed_records();

        servers::destroy(world, 0);
        *world.cluster() = Cluster::new(&world.plan);
        world.oracle().resume(Promises::default());
        Backup { machines, records }
    }

    /// The directory of one of the first topic's partitions.
    pub(super) fn replica_path_in(&self, log_dir: &str, partition: i32) -> String {
        format!("{log_dir}/{}-{partition}", self.world.plan.topics[0].name)
    }

    /// The log directory that has the directory of [`Part::Replica`].
    pub(super) fn home_of_replica(&self, mounts: &mut Mounts) -> Option<&'static str> {
        let mut log_dirs = self.world.plan.layout.log_dirs.iter().copied();
        log_dirs.find(|log_dir| mounts.disk_for(log_dir).find(&self.replica_path_in(log_dir, 0)).is_ok())
    }

    /// `None` for a replica that is on other servers.
    fn directory_of(&self, part: Part, mounts: &mut Mounts) -> Option<String> {
        match part {
            Part::DataDir => Some(DATA_DIR.to_owned()),
            Part::Coordinator | Part::Registry => Some(COORDINATOR_DIR.to_owned()),
            Part::LogDir(directory) => Some(directory.to_owned()),
            Part::Journal => self.world.plan.layout.journal_dir.map(str::to_owned),
            Part::Replica => self.home_of_replica(mounts).map(|log_dir| self.replica_path_in(log_dir, 0)),
        }
    }

    fn files_of(&self, part: Part, mounts: &mut Mounts) -> Vec<File> {
        let Some(directory) = self.directory_of(part, mounts) else { return Vec::new() };
        mounts.disk_for(&directory).files(&directory)
    }

    /// Prepares a wrong part for one stopped server. `None` if that server has no such part.
    pub(super) fn make_wrong_part(
        &self,
        wrong: WrongPart,
        host: Host,
        older: &Backup,
        foreign: Option<&Backup>,
    ) -> Option<Held> {
        let mut mounts = self.mounts_of(host);
        let directory = self.directory_of(wrong.part, &mut mounts)?;
        self.world.note(format_args!("{directory} of server-{host} will be wrong: {:?}", wrong.flaw));

        let mut files = match wrong.flaw {
            Flaw::Older => self.files_of(wrong.part, &mut older.machines[host].clone()),
            Flaw::Foreign => self.files_of(wrong.part, &mut foreign.unwrap().machines[host].clone()),
            Flaw::Empty => Vec::new(),
            Flaw::Corrupt => self.files_of(wrong.part, &mut mounts),
        };

        if wrong.flaw == Flaw::Corrupt {
            let choices: &[Corruption] = if wrong.part.has_coordinator() {
                &[Corruption::LostVotes, Corruption::LostIdentity]
            } else {
                &[Corruption::LostJournal, Corruption::CorruptCheckpoint, Corruption::CorruptSegments]
            };
            self.corrupt(&mut files, choices);
        }

        // A corrupt volume keeps its inodes, so that only its corruption tells it from the right one. A
        // replica's directory can't: the server may move it to `stray/`, where it stays when the right one
        // returns.
        if wrong.flaw != Flaw::Corrupt || wrong.part == Part::Replica {
            self.renumber(&mut files);
        }
        Some(Held { host, directory, files })
    }

    /// Gives files new inodes, as `cp` does.
    pub(super) fn renumber(&self, files: &mut [File]) {
        for file in files {
            file.id = self.world.kernel().agenda.new_id();
        }
    }

    /// Applies one of the `choices` for which there are files.
    pub(super) fn corrupt(&self, files: &mut Vec<File>, choices: &[Corruption]) {
        let world = self.world;
        let mut possible = choices.to_vec();
        possible.retain(|corruption| files.iter().any(|file| corruption.hits(file)));
        if possible.is_empty() {
            return;
        }

        let corruption = world.pick(&possible);
        world.reach(format_args!("mishap: {corruption:?}"));
        if matches!(corruption, Corruption::CorruptCheckpoint | Corruption::CorruptSegments) {
            for file in files.iter_mut().filter(|file| corruption.hits(file)) {
                let position = world.draw(0..file.inode.len());
                file.inode.flip_bit(position);
            }
        } else {
            files.retain(|file| !corruption.hits(file));
        }
    }

    /// Puts the held files into their directory, and holds those that were there.
    pub(super) fn exchange(&self, held: &mut Held) {
        let world = self.world;
        assert!(!world.is_running(held.host));
        let id = world.kernel().agenda.new_id();
        let mut disk = world.disk(held.host, &held.directory);

        // A server may have set a replica's directory aside.
        if disk.find(&held.directory).is_err() {
            disk.make_directory(&held.directory, id).unwrap();
        }

        let taken = disk.files(&held.directory);
        disk.replace_files(&held.directory, std::mem::replace(&mut held.files, taken));
        disk.sync_everything().unwrap();
    }

    /// Moves each directory in `stray/` back into its log directory, if its name is free there.
    pub(super) fn move_strays_back(&self, host: Host) {
        let world = self.world;
        for log_dir in world.log_dirs(host) {
            let strays = format!("{log_dir}/stray");
            let files = world.disk(host, log_dir).files(&strays);

            for directory in files.iter().filter(|file| file.inode.is_directory) {
                let Some((_time, name)) = directory.path[1..].split_once('/') else { continue };
                let target = format!("{log_dir}/{name}");
                if name.contains('/') || world.disk(host, log_dir).find(&target).is_ok() {
                    continue;
                }

                world.reach("mishap: a stray is moved back by hand");
                let mut disk = world.disk(host, log_dir);
                disk.rename(&format!("{strays}{}", directory.path), &target).unwrap();
                disk.sync_everything().unwrap();
            }
        }
    }
}
