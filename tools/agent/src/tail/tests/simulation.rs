//! A simulated file system. A writer and a rotator take their steps between any two of the tail's calls, and
//! inodes are reused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::file_identity::{Disk, FileContents, FileId, FileStat};
use crate::pattern::split;
use crate::tail::Sighting;

pub const LOG: &str = "/log/app.log";

#[derive(Clone, Copy, Debug)]
pub enum Mode {
    Rename,
    RenameAndCreate,
    CopyTruncate,
    /// The writer doesn't append, so a truncation leaves a hole.
    CopyTruncateWithHole,
}

/// One system call of the writer or the rotator.
#[derive(Debug)]
pub enum Step {
    Write(usize),
    /// Appends this text instead of numbered lines.
    WriteText(&'static str),
    WriteBytes(&'static [u8]),
    Reopen,
    Rename(String, String),
    Create(String),
    /// Copies so many halves of the first file into the second.
    Copy(String, String, usize),
    Truncate,
    /// A power cut leaves so many bytes of the log.
    Shorten(usize),
    Remove(String),
    /// Makes the log's path a link to this file.
    Link(String),
}

struct Node {
    id: FileId,
    bytes: Vec<u8>,
    mtime: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub mode: Mode,
    pub pattern: &'static str,
    pub has_birth: bool,
    pub compresses: bool,
    /// The length of the line that every file begins with.
    pub banner: usize,
    pub padding: usize,
}

pub struct Simulation {
    pub setup: Setup,
    random: StdRng,
    pub names: BTreeMap<String, u64>,
    nodes: BTreeMap<u64, Node>,
    /// Where the log's path leads, if it is a link.
    pub link: Option<String>,
    pub open: BTreeSet<u64>,
    /// The inodes that the agent may not open.
    pub denied: BTreeSet<u64>,
    /// The disk fails the reads of all files with at least this many bytes.
    pub fails_from: usize,
    /// The inodes of the archives that have no end yet.
    pub incomplete: BTreeSet<u64>,
    pub steps: VecDeque<Step>,
    /// The writer's inode and offset.
    pub writer: (u64, usize),
    pub written: usize,
    pub clock: u64,
    pub trace: Vec<String>,
    /// The sightings since the last commit, which survive a kill.
    pub sightings: Vec<(Arc<str>, Sighting)>,
    /// Each line that was ever sent, with its id and offset.
    pub identities: BTreeSet<(String, String, u64)>,
    pub lost_files: usize,
    /// The ids of the skipped files, which are among the lost ones.
    pub skipped: BTreeSet<String>,
}

impl Simulation {
    /// A file system with an empty log, which the writer has open.
    pub fn new(setup: Setup, seed: u64) -> Self {
        let (names, nodes, open, steps, trace) = Default::default();
        let writer = (0, 0);
        let clock = 1 << 50;
        let mut disk = Self {
            setup,
            random: StdRng::seed_from_u64(!seed),
            names,
            nodes,
            link: None,
            open,
            denied: BTreeSet::new(),
            fails_from: usize::MAX,
            incomplete: BTreeSet::new(),
            steps,
            writer,
            written: 0,
            clock,
            trace,
            sightings: Vec::new(),
            identities: BTreeSet::new(),
            lost_files: 0,
            skipped: BTreeSet::new(),
        };
        disk.perform(Step::Reopen);
        disk
    }

    fn node(&mut self, ino: u64) -> &mut Node {
        let node = self.nodes.get_mut(&ino).unwrap();
        node.mtime = self.clock;
        node
    }

    pub fn perform(&mut self, step: Step) {
        self.trace.push(format!("{step:?}"));
        self.clock += 1;
        match step {
            Step::Write(count) => {
                let (ino, offset) = self.writer;
                let setup = self.setup;
                let first = self.written;
                let bytes = &mut self.node(ino).bytes;
                if matches!(setup.mode, Mode::CopyTruncateWithHole) {
                    bytes.resize(offset, 0);
                }
                if bytes.is_empty() && setup.banner > 0 {
                    bytes.extend(format!("{}\n", "#".repeat(setup.banner)).bytes());
                }
                for number in first..first + count {
                    bytes.extend(format!("{}{number:06}\n", " ".repeat(setup.padding)).bytes());
                }
                self.writer.1 = bytes.len();
                self.written = first + count;
            }
            Step::WriteText(text) => self.perform(Step::WriteBytes(text.as_bytes())),
            Step::WriteBytes(new) => {
                let bytes = &mut self.node(self.writer.0).bytes;
                bytes.extend(new);
                self.writer.1 = bytes.len();
            }
            Step::Reopen => {
                self.perform(Step::Create(LOG.into()));
                self.writer = (self.names[LOG], 0);
            }
            Step::Rename(from, to) => {
                let ino = self.names.remove(&from).unwrap();
                self.names.insert(to, ino);
            }
            Step::Create(name) if self.names.contains_key(&name) => {}
            Step::Create(name) => {
                let ino = (1..)
                    .find(|ino| !self.open.contains(ino) && !self.names.values().any(|used| used == ino))
                    .unwrap();
                let id = FileId { dev: 1, ino, birth: if self.setup.has_birth { self.clock } else { 0 } };
                self.nodes.insert(ino, Node { id, bytes: Vec::new(), mtime: self.clock });
                self.names.insert(name, ino);
            }
            Step::Copy(from, to, halves) => {
                let bytes = &self.nodes[&self.names[&from]].bytes;
                self.node(self.names[&to]).bytes = bytes[..bytes.len() * halves / 2].to_vec();
            }
            Step::Truncate => self.node(self.names[LOG]).bytes.clear(),
            Step::Shorten(length) => self.node(self.names[LOG]).bytes.truncate(length),
            Step::Remove(name) => _ = self.names.remove(&name),
            Step::Link(target) => {
                self.names.insert(LOG.into(), self.names[&target]);
                self.link = Some(target);
            }
        }
    }

    /// Queues what logrotate does in one run.
    pub fn plan_rotation(&mut self) {
        let ending = if self.setup.compresses { ".gz" } else { "" };
        let name = |number| format!("{LOG}.{number}{ending}");
        self.steps
            .extend((1..self.names.len()).rev().map(|number| Step::Rename(name(number), name(number + 1))));
        let copy = |from: &str, to: &str| {
            [
                Step::Create(to.into()),
                Step::Copy(from.into(), to.into(), 1),
                Step::Copy(from.into(), to.into(), 2),
            ]
        };
        let first = format!("{LOG}.1");
        if matches!(self.setup.mode, Mode::Rename | Mode::RenameAndCreate) {
            self.steps.push_back(Step::Rename(LOG.into(), first.clone()));
            self.steps
                .extend(matches!(self.setup.mode, Mode::RenameAndCreate).then(|| Step::Create(LOG.into())));
            // A file that was rotated unseen and empty is found only after its late line, so the order isn't
            // promised.
            let may_write_late = self.names.len() == 1 || !self.nodes[&self.names[LOG]].bytes.is_empty();
            self.steps.extend(may_write_late.then(|| Step::Write(self.random.random_range(0..2))));
            self.steps.push_back(Step::Reopen);
        } else {
            self.steps.extend(copy(LOG, &first).into_iter().chain([Step::Truncate]));
        }
        if self.random.random() {
            self.steps.push_back(Step::Write(self.random.random_range(0..3)));
        }
        if self.setup.compresses {
            self.steps.extend(copy(&first, &name(1)).into_iter().chain([Step::Remove(first)]));
        }
    }

    pub fn advance(&mut self, count: usize) {
        for _ in 0..count {
            let Some(step) = self.steps.pop_front() else { return };
            self.perform(step);
        }
    }

    /// Lets the others run, now and then.
    fn interleave(&mut self) {
        if self.random.random_ratio(1, 25) {
            let count = self.random.random_range(1..5);
            self.advance(count);
        }
    }

    fn open(&mut self, file: &FileStat) -> io::Result<&[u8]> {
        self.interleave();
        let is_reachable =
            self.open.contains(&file.id.ino) || self.names.get(&*file.path) == Some(&file.id.ino);
        let node = self.nodes.get(&file.id.ino).filter(|node| is_reachable && node.id == file.id);
        let node = node.ok_or(io::ErrorKind::NotFound)?;
        if self.denied.contains(&file.id.ino) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.open.insert(file.id.ino);
        Ok(&node.bytes)
    }

    fn contents(&mut self, file: &FileStat) -> io::Result<&[u8]> {
        let fails_from = self.fails_from;
        let bytes = self.open(file)?;
        if bytes.len() < fails_from { Ok(bytes) } else { Err(io::Error::other("input/output error")) }
    }

    fn file_stat(&self, path: &str, ino: u64) -> FileStat {
        let node = &self.nodes[&ino];
        FileStat { path: path.into(), id: node.id, len: node.bytes.len() as u64, mtime: node.mtime }
    }
}

impl Disk for Simulation {
    fn stat(&mut self, path: &Arc<str>) -> io::Result<FileStat> {
        self.interleave();
        Ok(self.file_stat(path, *self.names.get(&**path).ok_or(io::ErrorKind::NotFound)?))
    }

    fn link_target(&mut self, path: &str) -> Option<String> {
        self.link.clone().filter(|_| path == LOG)
    }

    fn device(&mut self, _: &str) -> Option<u64> {
        Some(1)
    }

    fn paths_below(&mut self, directory: &str, prefixes: &[String]) -> Vec<Arc<str>> {
        let is_listed = |path: &&String| {
            let (subdirectory, name) = split(path);
            split(subdirectory).0 == directory && prefixes.iter().any(|prefix| name.starts_with(prefix))
        };
        self.names.keys().filter(is_listed).map(|path| Arc::from(path.as_str())).collect()
    }

    fn names(&mut self, directory: &str, prefixes: &[String]) -> Vec<String> {
        self.interleave();
        let paths = self.names.keys().filter(|path| split(path).0 == directory);
        let names = paths.map(|path| split(path).1.to_owned());
        names.filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix))).collect()
    }

    fn find(&mut self, _: &str, id: FileId) -> Option<FileStat> {
        self.names.iter().map(|(path, ino)| self.file_stat(path, *ino)).find(|at| at.id == id)
    }

    fn restat(&mut self, file: &FileStat) -> io::Result<FileStat> {
        self.open(file)?;
        Ok(self.file_stat(&file.path, file.id.ino))
    }
}

impl FileContents for Simulation {
    fn read(&mut self, file: &FileStat, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        io::Read::read(&mut self.contents(file)?.get(offset as usize..).unwrap_or_default(), buffer)
    }

    fn length(&mut self, file: &FileStat) -> io::Result<u64> {
        if self.incomplete.contains(&file.id.ino) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(file.len)
    }

    fn next_data(&mut self, file: &FileStat, offset: u64) -> io::Result<Option<u64>> {
        Ok(self
            .contents(file)?
            .iter()
            .skip(offset as usize)
            .position(|byte| *byte != 0)
            .map(|at| offset + at as u64))
    }

    fn close(&mut self, id: FileId) {
        self.open.remove(&id.ino);
    }
}

/// Copies one file of the log to a new one. Both are named by their suffixes.
pub fn copy(disk: &mut Simulation, from: &str, to: &str) {
    disk.perform(Step::Create(format!("{LOG}{to}")));
    disk.perform(Step::Copy(format!("{LOG}{from}"), format!("{LOG}{to}"), 2));
}
