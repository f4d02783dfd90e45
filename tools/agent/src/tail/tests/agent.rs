//! What the agent does around the tail: it polls, saves the state, and is killed or reloaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::simulation::{LOG, Mode, Setup, Simulation, Step};
use crate::config::{Config, Files};
use crate::tail::{Cause, Loss, Output, Saved, Tail};
use crate::unread::Reason;

/// The agent around the tail.
pub struct Agent {
    pub tail: Tail<Simulation>,
    pub state: BTreeMap<Arc<str>, Saved>,
    pub delivered: Vec<String>,
    /// The paths that are reported as unreadable.
    pub failing: BTreeSet<Arc<str>>,
    /// The path of each warning about an excluded file.
    pub warnings: Vec<Arc<str>>,
    /// The paths of the last poll, so that the next one notices their removal.
    listed: BTreeSet<Arc<str>>,
    /// The disk's clock at the last poll, and when that had last moved.
    last_step: (u64, Duration),
}

impl Agent {
    pub fn start(disk: Simulation, state: BTreeMap<Arc<str>, Saved>, delivered: Vec<String>) -> Self {
        let files = Files::with_paths(vec![disk.setup.pattern.into()]);
        Self::start_with(files, disk, state, delivered)
    }

    pub fn start_with(
        files: Files,
        mut disk: Simulation,
        state: BTreeMap<Arc<str>, Saved>,
        delivered: Vec<String>,
    ) -> Self {
        disk.open.clear();
        disk.trace.push("start".into());
        let config = Config { files: vec![files], ..Config::default() };
        let inputs = crate::input::compile(&config).unwrap();
        let mut tail = Tail::new(disk, inputs, Duration::from_secs(10), state.clone());
        tail.buffer.truncate(2_000);
        Self {
            tail,
            state,
            delivered,
            failing: BTreeSet::new(),
            warnings: Vec::new(),
            listed: BTreeSet::new(),
            last_step: Default::default(),
        }
    }

    /// Saves the state. Returns it with the number of lines that it has passed.
    pub fn commit(&mut self) -> (BTreeMap<Arc<str>, Saved>, usize) {
        self.tail.disk.trace.push("commit".into());
        self.tail.disk.sightings.clear();
        (self.state.clone(), self.delivered.len())
    }

    /// Kills the agent, and starts another one from a commit and the sightings since.
    pub fn restart(mut self, (state, delivered): &mut (BTreeMap<Arc<str>, Saved>, usize)) -> Self {
        for (path, sighting) in self.tail.disk.sightings.drain(..) {
            if let Some(saved) = state.get_mut(&path) {
                saved.sightings.push(sighting);
            }
        }
        self.delivered.truncate(*delivered);
        Self::start(self.tail.disk, state.clone(), self.delivered)
    }

    /// Reloads the agent: as [`restart`](Self::restart), but the files of its generations stay open.
    pub fn reload(self, committed: &mut (BTreeMap<Arc<str>, Saved>, usize)) -> Self {
        let open = self.tail.generations().filter(|(_, file)| self.tail.disk.open.contains(&file.at.id.ino));
        let open = Vec::from_iter(open.map(|(path, file)| (Arc::clone(path), file)));

        let mut next = self.restart(committed);
        for (path, file) in open {
            let inode = file.at.id.ino;
            if next.tail.inherit(&path, file) {
                next.tail.disk.open.insert(inode);
            }
        }
        next
    }

    pub fn poll(&mut self, after_ms: u64, turns: usize) {
        self.tail.disk.trace.push(format!("poll after {after_ms} ms"));
        if self.last_step.0 != self.tail.disk.clock {
            self.last_step = (self.tail.disk.clock, self.tail.now);
        }
        self.tail.now += Duration::from_millis(after_ms);
        self.tail.time_of_day = Duration::from_nanos(self.last_step.0) + (self.tail.now - self.last_step.1);

        self.tail.poll();
        self.tail.held();
        let paths: BTreeSet<Arc<str>> =
            self.tail.disk.names.keys().map(String::as_str).chain([LOG]).map(Arc::from).collect();
        let removed = std::mem::replace(&mut self.listed, paths.clone());
        let removed = removed.iter().filter(|path| !paths.contains(*path));
        let removed =
            Vec::from_iter(removed.filter(|path| self.tail.follows(path) || self.failing.contains(*path)));
        removed.into_iter().chain(&paths).for_each(|path| self.tail.notice(path));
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
                // As in the agent's status, a skipped file that several searches find counts once.
                Output::Lost(_, Loss { id: Some(id), cause: Cause::Skipped(_) | Cause::Excluded(_) }) => {
                    let is_new = self.tail.disk.skipped.insert(id.to_string());
                    self.tail.disk.lost_files += usize::from(is_new);
                }
                Output::Lost(..) => self.tail.disk.lost_files += 1,
                Output::Archive(path, archive, _) => self.state.entry(path).or_default().archive = archive,
                Output::Unread(path, Reason::ExcludedOrphan, _) => self.warnings.push(path),
                Output::Unread(path, Reason::Unreadable, _) => _ = self.failing.insert(path),
                Output::Unread(path, ..) | Output::Resolved(path) => _ = self.failing.remove(&path),
                _ => {}
            }
        }
        let Some(log) = self.tail.logs.get(LOG) else { return };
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

/// An agent that has yet to read the banner of a log without birth times.
pub fn agent_before_banner() -> Agent {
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

pub fn assert_delivers_all(mut agent: Agent) {
    (0..5).for_each(|_| agent.poll(4_000, 10));
    let disk = &agent.tail.disk;
    let expected: Vec<_> = (0..disk.written).map(|number| format!("{LOG} {number:06}")).collect();
    assert_eq!(agent.delivered, expected, "{}", disk.trace.join("\n"));
}
