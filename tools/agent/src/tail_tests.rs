//! The tail on a simulated file system. A writer and a rotator take their steps between any two of the tail's
//! calls, while inodes are reused, descriptors are closed, the clock jumps, and the agent is stopped and
//! killed.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::config::{Config, Files};
use crate::file_identity::{FileId, FileStat};
use crate::pattern::split;

const LOG: &str = "/log/app.log";
const SEEDS: u64 = 400;

#[derive(Clone, Copy, Debug)]
enum Mode {
    Rename,
    RenameAndCreate,
    CopyTruncate,
    /// The writer doesn't append, so a truncation leaves a hole.
    CopyTruncateWithHole,
}

/// One system call of the writer or the rotator.
#[derive(Debug)]
enum Step {
    Write(usize),
    Reopen,
    Rename(String, String),
    Create(String),
    /// Copies so many halves of the first file into the second.
    Copy(String, String, usize),
    Truncate,
    Remove(String),
}

struct Node {
    id: FileId,
    bytes: Vec<u8>,
    mtime: u64,
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    mode: Mode,
    pattern: &'static str,
    has_birth: bool,
    compresses: bool,
    /// The length of the line that every file begins with.
    banner: usize,
    padding: usize,
}

struct Simulation {
    setup: Setup,
    random: StdRng,
    names: BTreeMap<String, u64>,
    nodes: BTreeMap<u64, Node>,
    open: BTreeSet<u64>,
    steps: VecDeque<Step>,
    /// The writer's inode and offset.
    writer: (u64, usize),
    written: usize,
    clock: u64,
    trace: Vec<String>,
    /// The sightings since the last commit, which survive a kill.
    sightings: Vec<(Arc<str>, Sighting)>,
    /// Each line that was ever sent, with its id and offset.
    identities: BTreeSet<(String, String, u64)>,
    lost_files: usize,
}

impl Simulation {
    /// A file system with an empty log, which the writer has open.
    fn new(setup: Setup, seed: u64) -> Self {
        let (names, nodes, open, steps, trace) = Default::default();
        let writer = (0, 0);
        let clock = 1 << 50;
        let mut disk = Self {
            setup,
            random: StdRng::seed_from_u64(!seed),
            names,
            nodes,
            open,
            steps,
            writer,
            written: 0,
            clock,
            trace,
            sightings: Vec::new(),
            identities: BTreeSet::new(),
            lost_files: 0,
        };
        disk.perform(Step::Reopen);
        disk
    }

    fn node(&mut self, ino: u64) -> &mut Node {
        let node = self.nodes.get_mut(&ino).unwrap();
        node.mtime = self.clock;
        node
    }

    fn perform(&mut self, step: Step) {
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
            Step::Remove(name) => _ = self.names.remove(&name),
        }
    }

    /// Queues what logrotate does in one run.
    fn plan_rotation(&mut self) {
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

    fn advance(&mut self, count: usize) {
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
        self.open.insert(file.id.ino);
        Ok(&node.bytes)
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

    fn link_target(&mut self, _: &str) -> Option<String> {
        None
    }

    fn device(&mut self, _: &str) -> Option<u64> {
        Some(1)
    }

    fn names(&mut self, _: &str, prefixes: &[String]) -> Vec<String> {
        self.interleave();
        let names = self.names.keys().map(|path| split(path).1.to_owned());
        names.filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix))).collect()
    }

    fn find(&mut self, _: &str, id: FileId) -> Option<FileStat> {
        self.names.iter().map(|(path, ino)| self.file_stat(path, *ino)).find(|at| at.id == id)
    }

    fn restat(&mut self, file: &FileStat) -> io::Result<FileStat> {
        self.open(file)?;
        Ok(self.file_stat(&file.path, file.id.ino))
    }

    fn read(&mut self, file: &FileStat, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        io::Read::read(&mut self.open(file)?.get(offset as usize..).unwrap_or_default(), buffer)
    }

    fn length(&mut self, file: &FileStat) -> io::Result<u64> {
        Ok(file.len)
    }

    fn next_data(&mut self, file: &FileStat, offset: u64) -> io::Result<Option<u64>> {
        Ok(self
            .open(file)?
            .iter()
            .skip(offset as usize)
            .position(|byte| *byte != 0)
            .map(|at| offset + at as u64))
    }

    fn close(&mut self, id: FileId) {
        self.open.remove(&id.ino);
    }
}

/// The agent around the tail.
struct Agent {
    tail: Tail<Simulation>,
    state: BTreeMap<Arc<str>, Saved>,
    delivered: Vec<String>,
}

impl Agent {
    fn start(mut disk: Simulation, state: BTreeMap<Arc<str>, Saved>, delivered: Vec<String>) -> Self {
        disk.open.clear();
        disk.trace.push("start".into());
        let config =
            Config { files: vec![Files::with_paths(vec![disk.setup.pattern.into()])], ..Config::default() };
        let inputs = crate::input::compile(&config).unwrap();
        let mut tail = Tail::new(disk, inputs, Duration::from_secs(10), state.clone());
        tail.buffer.truncate(2_000);
        Self { tail, state, delivered }
    }

    /// Saves the state. Returns it with the number of lines that it has passed.
    fn commit(&mut self) -> (BTreeMap<Arc<str>, Saved>, usize) {
        self.tail.disk.trace.push("commit".into());
        self.tail.disk.sightings.clear();
        (self.state.clone(), self.delivered.len())
    }

    /// Kills the agent, and starts another one from a commit and the sightings since.
    fn restart(mut self, (state, delivered): &mut (BTreeMap<Arc<str>, Saved>, usize)) -> Self {
        for (path, sighting) in self.tail.disk.sightings.drain(..) {
            if let Some(saved) = state.get_mut(&path) {
                saved.sightings.push(sighting);
            }
        }
        self.delivered.truncate(*delivered);
        Self::start(self.tail.disk, state.clone(), self.delivered)
    }

    fn poll(&mut self, after_ms: u64, turns: usize) {
        self.tail.disk.trace.push(format!("poll after {after_ms} ms"));
        self.tail.now += Duration::from_millis(after_ms);
        self.tail.poll();
        self.tail.held();
        let paths: BTreeSet<Arc<str>> =
            self.tail.disk.names.keys().map(String::as_str).chain([LOG]).map(Arc::from).collect();
        paths.iter().for_each(|path| self.tail.notice(path));
        (0..turns).all(|_| self.tail.step());
        for output in self.tail.take_output() {
            match output {
                Output::Records { path, records, .. } => {
                    for record in records.list.iter().filter(|record| !record.text.starts_with(b"#")) {
                        let line = String::from_utf8_lossy(&record.text).trim().to_owned();
                        let id = record.generation.expect("an id").to_string();
                        self.tail.disk.identities.insert((line, id, record.offset));
                    }
                    let lines = records.list.iter().map(|record| String::from_utf8_lossy(&record.text));
                    let lines: Vec<_> = lines
                        .filter(|line| !line.starts_with('#'))
                        .map(|line| format!("{path} {}", line.trim()))
                        .collect();
                    self.tail.disk.trace.push(format!("  {lines:?}"));
                    self.delivered.extend(lines);
                }
                Output::Cursor(path, cursor, _) => {
                    let json = serde_json::to_string(&cursor).unwrap();
                    let saved = self.state.entry(path).or_default();
                    saved.cursor = serde_json::from_str(&json).unwrap();
                    saved.sightings.clear();
                }
                Output::Sighting(path, sighting) => {
                    self.tail.disk.trace.push(format!("  {sighting:?}"));
                    self.tail.disk.sightings.push((path, sighting));
                }
                Output::Lost { .. } => self.tail.disk.lost_files += 1,
                Output::Archive(path, archive, _) => self.state.entry(path).or_default().archive = archive,
                _ => {}
            }
        }
        let log = &self.tail.logs[LOG];
        let files: Vec<_> = log
            .cursor
            .files
            .iter()
            .map(|file| (file.serial, &file.at.path, file.state, file.print.position()))
            .collect();
        let archive: Vec<_> = log.archive.iter().map(|old| (&old.at.path, old.role, old.absent)).collect();
        self.tail.disk.trace.push(format!("  stale: {}, {files:?}, {archive:?}", log.is_stale));
    }
}

/// Plays one history. Returns its trace if it fails.
fn play(seed: u64) -> Option<String> {
    play_with_pauses(seed, 0.0)
}

/// Plays one history, in which the topic pauses or resumes before each event with `probability`.
fn play_with_pauses(seed: u64, probability: f64) -> Option<String> {
    let topic = Config::default().topic_of(None);
    // The pauses have their own generator, so that a seed has the same history with and without them.
    let mut pauses = StdRng::seed_from_u64(seed.rotate_left(32));
    let mut random = StdRng::seed_from_u64(seed);
    let setup = Setup {
        mode: [Mode::Rename, Mode::RenameAndCreate, Mode::CopyTruncate, Mode::CopyTruncateWithHole]
            [random.random_range(0..4)],
        pattern: if random.random() { LOG } else { "/log/*" },
        has_birth: random.random(),
        compresses: random.random(),
        banner: [0, 50, 1_500][random.random_range(0..3)],
        padding: [0, 900][random.random_range(0..2)],
    };
    let disk = Simulation::new(setup, seed);
    let mut agent = Agent::start(disk, BTreeMap::new(), Vec::new());
    agent.poll(0, 1);
    let mut committed = agent.commit();
    for _ in 0..random.random_range(1..60) {
        if pauses.random_bool(probability) {
            let is_paused = pauses.random();
            agent.tail.disk.trace.push(format!("paused: {is_paused}"));
            agent.tail.set_paused(&topic, is_paused);
        }

        let disk = &mut agent.tail.disk;
        match random.random_range(0..20) {
            0..4 => disk.steps.push_back(Step::Write(random.random_range(1..7))),
            4..7 => {
                disk.advance(usize::MAX);
                disk.plan_rotation();
            }
            7..9 => disk.advance(random.random_range(1..6)),
            9..15 => agent.poll(10, random.random_range(0..4)),
            15 => {
                disk.advance(usize::MAX);
                (0..3).for_each(|_| agent.poll(4_000, 2));
            }
            16 => disk.clock -= 1 << 40,
            17 => disk.open.clear(),
            18 => committed = agent.commit(),
            _ => {
                // After a kill exactly the lines since the last commit must come again.
                if random.random() {
                    committed = agent.commit();
                }
                agent = agent.restart(&mut committed);
            }
        }
    }
    agent.tail.set_paused(&topic, false);
    agent.tail.disk.advance(usize::MAX);
    (0..5).for_each(|_| agent.poll(4_000, 1_000));
    let disk = &agent.tail.disk;
    let expected: Vec<_> = (0..disk.written).map(|number| format!("{LOG} {number:06}")).collect();
    if !setup.has_birth && setup.compresses {
        // A reused inode looks like a file that was empty or held only a banner, so the order may suffer.
        agent.delivered.sort();
    }
    // Each line has one identity however often it was sent, and no other line has it. A file that was seen
    // with only its banner can't be told from the others after a kill.
    let identities: BTreeSet<_> = disk.identities.iter().map(|(_, id, offset)| (id, offset)).collect();
    let are_identified =
        setup.banner > 0 || (disk.identities.len() == disk.written && identities.len() == disk.written);
    if agent.delivered == expected && disk.open.len() <= 1 && are_identified {
        return None;
    }
    let right = expected.iter().zip(&agent.delivered).take_while(|(a, b)| a == b).count();
    Some(format!(
        "seed {seed}, {setup:?}: {right} of {} lines right, {} identities, {:?} open\n{}",
        disk.written,
        identities.len(),
        disk.open,
        disk.trace.join("\n")
    ))
}

#[test]
fn every_line_arrives_once_and_in_order_whatever_rotation_does() {
    let seeds = loggos_seeds::Seeds::first(SEEDS);
    seeds.run(seeds.all(), |seed| {
        if let Some(failure) = play(seed) {
            panic!("{failure}");
        }
    });
}

#[test]
fn a_pause_loses_and_reorders_nothing() {
    let seeds = loggos_seeds::Seeds::first(SEEDS);
    seeds.run(seeds.all(), |seed| {
        if let Some(failure) = play_with_pauses(seed, 0.2) {
            panic!("{failure}");
        }
    });
}

#[test]
fn a_paused_log_is_not_read_but_its_beginning_is_saved_at_once() {
    let mut disk = agent_before_banner().tail.disk;
    disk.perform(Step::Write(1));
    let mut tail = Agent::start(disk, BTreeMap::new(), Vec::new()).tail;
    tail.set_paused(&Config::default().topic_of(None), true);

    tail.notice(&LOG.into());
    assert!(!tail.step());
    assert!(matches!(
        tail.take_output()[..],
        [Output::Sighting(..), Output::Cursor(_, Some(_), Save::AtOnce)]
    ));
    assert!(!tail.is_idle());
}

/// An agent with a paused topic, which has seen `rotations` rotations that keep only the newest rotated file.
/// Each file has one line. Also returns the commit before them.
fn paused_over(rotations: usize) -> (Agent, (BTreeMap<Arc<str>, Saved>, usize)) {
    let setup =
        Setup { mode: Mode::Rename, pattern: LOG, has_birth: true, compresses: false, banner: 0, padding: 0 };
    let mut agent = Agent::start(Simulation::new(setup, 0), BTreeMap::new(), Vec::new());
    agent.poll(0, 1);
    let committed = agent.commit();

    agent.tail.set_paused(&Config::default().topic_of(None), true);
    for _ in 0..rotations {
        agent.tail.disk.perform(Step::Write(1));
        agent.tail.disk.perform(Step::Rename(LOG.into(), format!("{LOG}.1")));
        agent.tail.disk.perform(Step::Reopen);
        agent.poll(10, 1);
    }
    (agent, committed)
}

#[test]
fn a_paused_log_keeps_some_deleted_files_open_and_reports_each_other_one() {
    let (mut agent, _) = paused_over(20);
    agent.poll(4_000, 1);
    assert_eq!((agent.tail.disk.lost_files, agent.delivered.len()), (11, 0));

    agent.tail.set_paused(&Config::default().topic_of(None), false);
    agent.poll(10, 100);
    let expected = Vec::from_iter((0..8).chain([19]).map(|number| format!("{LOG} {number:06}")));
    assert_eq!((agent.tail.disk.lost_files, agent.delivered), (11, expected));
}

#[test]
fn files_that_only_a_killed_run_has_seen_are_reported_when_they_have_gone() {
    let (agent, mut committed) = paused_over(5);
    let mut agent = agent.restart(&mut committed);
    (0..3).for_each(|_| agent.poll(4_000, 10));
    assert_eq!((agent.tail.disk.lost_files, agent.delivered), (4, vec![format!("{LOG} 000004")]));
}

#[test]
fn files_with_one_banner_keep_their_ids_over_a_kill() {
    let mut agent = agent_before_banner();
    let mut committed = agent.commit();
    for (suffix, lines) in [(".2.gz", 0), (".1.gz", 2)] {
        agent.tail.disk.perform(Step::Write(lines));
        agent.poll(10, 10);
        agent.tail.disk.perform(Step::Write(1));
        agent.poll(10, 10);
        copy(&mut agent.tail.disk, "", suffix);
        agent.tail.disk.perform(Step::Truncate);
        agent.poll(10, 10);
    }

    let mut agent = agent.restart(&mut committed);
    (0..5).for_each(|_| agent.poll(4_000, 10));
    assert_eq!((agent.delivered.len(), agent.tail.disk.identities.len()), (4, 4));
}

#[test]
fn files_last_seen_empty_keep_their_order_after_compression() {
    let setup = Setup {
        mode: Mode::RenameAndCreate,
        pattern: LOG,
        has_birth: true,
        compresses: true,
        banner: 0,
        padding: 0,
    };
    for compressed in 1..=2 {
        let mut agent = Agent::start(Simulation::new(setup, 0), BTreeMap::new(), Vec::new());
        agent.poll(0, 1);

        // The agent sees each file while it is empty.
        let numbers = (1..=compressed + 1).rev();
        for number in numbers.clone() {
            agent.tail.disk.perform(Step::Rename(LOG.into(), format!("{LOG}.{number}")));
            agent.tail.disk.perform(Step::Reopen);
            agent.poll(10, 1);
        }

        // While it is stopped, each gets a line, and all but the newest are compressed.
        let mut disk = agent.tail.disk;
        for number in numbers {
            let name = format!("{LOG}.{number}");
            disk.writer = (disk.names[&name], 0);
            disk.perform(Step::Write(1));
            if number > 1 {
                disk.perform(Step::Create(format!("{name}.gz")));
                disk.perform(Step::Copy(name.clone(), format!("{name}.gz"), 2));
                disk.perform(Step::Remove(name));
            }
        }

        let mut agent = Agent::start(disk, agent.state, agent.delivered);
        agent.poll(10, 10);
        let expected: Vec<_> = (0..=compressed).map(|number| format!("{LOG} {number:06}")).collect();
        assert_eq!(agent.delivered, expected);
    }
}

fn replay(seeds: &[u64]) {
    let failures: Vec<_> = seeds.iter().copied().filter_map(play).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_banner_hides_no_truncation_between_a_search_and_a_read() {
    replay(&[1_000_000_049_110, 1_000_000_078_751, 1_000_000_097_643, 1_000_000_141_747]);
}

#[test]
fn files_with_only_a_banner_each_get_their_own_copy() {
    replay(&[1_000_000_054_687, 1_000_000_090_846, 1_000_000_138_161]);
}

#[test]
fn a_missing_file_with_only_a_banner_takes_no_copy_of_a_newer_one() {
    replay(&[1_000_000_109_513]);
}

#[test]
fn an_inode_reused_after_compression_is_not_read_on() {
    replay(&[1_000_000_008_680]);
}

#[test]
fn a_file_retired_after_compression_is_not_resumed_on_its_reused_inode() {
    replay(&[4_582_209_203_768]);
}

/// An agent that has yet to read the banner of a log without birth times.
fn agent_before_banner() -> Agent {
    let setup = Setup {
        mode: Mode::CopyTruncate,
        pattern: LOG,
        has_birth: false,
        compresses: true,
        banner: 50,
        padding: 0,
    };
    let mut agent = Agent::start(Simulation::new(setup, 0), BTreeMap::new(), Vec::new());
    agent.poll(0, 1);
    agent.tail.disk.perform(Step::Write(0));
    agent
}

/// Copies one file of the log to a new one. Both are named by their suffixes.
fn copy(disk: &mut Simulation, from: &str, to: &str) {
    disk.perform(Step::Create(format!("{LOG}{to}")));
    disk.perform(Step::Copy(format!("{LOG}{from}"), format!("{LOG}{to}"), 2));
}

fn assert_delivers_all(mut agent: Agent) {
    (0..5).for_each(|_| agent.poll(4_000, 10));
    let disk = &agent.tail.disk;
    let expected: Vec<_> = (0..disk.written).map(|number| format!("{LOG} {number:06}")).collect();
    assert_eq!(agent.delivered, expected, "{}", disk.trace.join("\n"));
}

#[test]
fn a_read_just_after_a_truncation_keeps_the_old_fingerprint() {
    let mut agent = agent_before_banner();
    let path = Arc::from(LOG);
    agent.tail.locate(&path);

    let disk = &mut agent.tail.disk;
    disk.perform(Step::Write(1));
    copy(disk, "", ".1");
    disk.perform(Step::Truncate);
    disk.perform(Step::Write(1));

    let input = Arc::clone(&agent.tail.inputs[0]);
    agent.tail.read(&path, input);
    assert_delivers_all(agent);
}

/// Rotates a file with only a banner. After `wait_ms` it is compressed, and the next copy takes its inode.
fn reuse_inode_after(wait_ms: u64) -> Agent {
    let mut agent = agent_before_banner();
    agent.poll(10, 10);
    copy(&mut agent.tail.disk, "", ".1");
    agent.tail.disk.perform(Step::Truncate);
    agent.poll(10, 10);
    agent.tail.disk.perform(Step::Write(2));
    agent.poll(wait_ms, 10);

    let disk = &mut agent.tail.disk;
    disk.open.clear();
    copy(disk, ".1", ".2.gz");
    disk.perform(Step::Remove(format!("{LOG}.1")));
    copy(disk, "", ".1");
    agent.poll(10, 10);
    agent.tail.disk.perform(Step::Truncate);
    agent
}

#[test]
fn a_rotated_file_compressed_unseen_is_not_resumed_on_its_reused_inode() {
    assert_delivers_all(reuse_inode_after(10));
}

#[test]
fn a_retired_file_compressed_unseen_is_not_resumed_on_its_reused_inode() {
    assert_delivers_all(reuse_inode_after(20_000));
}
