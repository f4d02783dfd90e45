//! Writes numbered lines into a log, rotates it as logrotate or the kubelet does, and keeps the ledger of its
//! files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flate2::Compression;
use flate2::write::GzEncoder;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::Tick;
use crate::support::random::seeded;

/// The rotated files that a log keeps.
const KEPT: usize = 2;
const ROTATION_TICKS: Range<Tick> = 6..14;
/// A power cut leaves at least this much of a file, by which the agent recognises it.
const SYNCED_BYTES: u64 = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rotation {
    /// logrotate with `create`, `compress` and `delaycompress`.
    Create,
    /// logrotate with `copytruncate`. Nothing is written in its own gap, between the copy and the truncation.
    CopyTruncate,
    /// CRI's lines behind a link. Rotated files get a time, and all but the newest are compressed.
    Kubelet,
    /// logrotate with `create` and an `olddir` that the agent's config doesn't name.
    CreateInOldDir,
    /// logrotate with `copytruncate` and such an `olddir`.
    CopyToOldDir,
}

impl Rotation {
    pub const ALL: [Self; 5] =
        [Self::Create, Self::CopyTruncate, Self::Kubelet, Self::CreateInOldDir, Self::CopyToOldDir];

    /// Whether the agent is not told where the rotated files are.
    pub const fn is_out_of_sight(self) -> bool {
        matches!(self, Self::CreateInOldDir | Self::CopyToOldDir)
    }

    /// The path that the agent follows, relative to its host's directory.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Create => "log/app.log",
            Self::CopyTruncate => "log/legacy.log",
            Self::Kubelet => "containers/shop.log",
            Self::CreateInOldDir => "log/moved.log",
            Self::CopyToOldDir => "log/copied.log",
        }
    }
}

/// One of the files that have been at a log's path.
#[derive(Debug)]
pub struct Generation {
    /// The indexes of its lines.
    pub lines: Range<usize>,
    pub created: Tick,
    pub rotated: Option<Tick>,
    pub deleted: Option<Tick>,
    file: PathBuf,
}

pub struct Log {
    pub rotation: Rotation,
    /// Each line that was written. It begins with the host, the path and its index.
    pub lines: Vec<String>,
    /// The oldest is first.
    pub generations: Vec<Generation>,
    /// The indexes of the lines that power cuts have removed. The agent may have read them.
    pub cut_lines: BTreeSet<usize>,
    host: String,
    /// The file that is written.
    live: PathBuf,
    /// The index of each line in that file, with the file's length before it.
    live_lines: Vec<(usize, u64)>,
    /// The path to which rotation adds its suffixes.
    rotated_base: PathBuf,
    next_rotation: Tick,
    random: SmallRng,
}

fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    format!("{}{suffix}", path.display()).into()
}

impl Log {
    pub fn create(dir: &Path, host: &str, rotation: Rotation) -> Self {
        let followed = dir.join(rotation.path());
        let live = if rotation == Rotation::Kubelet { dir.join("pods/shop/0.log") } else { followed.clone() };
        let rotated_base = if rotation.is_out_of_sight() {
            dir.join(rotation.path().replace('/', "/old/"))
        } else {
            live.clone()
        };
        for path in [&followed, &live, &rotated_base] {
            fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
        }
        File::create(&live).expect("writable");
        if live != followed {
            std::os::unix::fs::symlink(&live, followed).expect("a link");
        }

        let first = Generation { lines: 0..0, created: 0, rotated: None, deleted: None, file: live.clone() };
        Self {
            rotation,
            lines: Vec::new(),
            generations: vec![first],
            cut_lines: BTreeSet::new(),
            host: host.to_owned(),
            live,
            live_lines: Vec::new(),
            rotated_base,
            next_rotation: ROTATION_TICKS.end,
            random: seeded((host, rotation)),
        }
    }

    /// Appends lines that have so many random bytes each, which no codec shrinks.
    pub fn write(&mut self, count: usize, random_bytes: usize) {
        let mut file = File::options().append(true).open(&self.live).expect("writable");
        let length = file.metadata().expect("open").len();
        let mut text = String::new();
        for _ in 0..count {
            self.live_lines.push((self.lines.len(), length + text.len() as u64));
            let mut filler = vec![0_u8; random_bytes];
            self.random.fill(&mut filler[..]);
            let line = format!(
                "{} {} {} {}",
                self.host,
                self.rotation.path(),
                self.lines.len(),
                BASE64.encode(filler)
            );

            if self.rotation == Rotation::Kubelet {
                let (front, back) = line.split_at(line.len() / 2);
                text +=
                    &format!("2025-06-01T10:00:00Z stdout P {front}\n2025-06-01T10:00:00Z stdout F {back}\n");
            } else {
                text += &format!("{line}\n");
            }
            self.lines.push(line);
        }

        file.write_all(text.as_bytes()).expect("written");
        self.generations.last_mut().expect("the live file").lines.end = self.lines.len();
    }

    /// Removes the live file's last lines, as a power cut does with those that were not synced.
    pub fn cut(&mut self) {
        let Some(first_cut) = self.live_lines.iter().position(|(_, start)| *start >= SYNCED_BYTES) else {
            return;
        };
        let file = File::options().write(true).open(&self.live).expect("writable");
        file.set_len(self.live_lines[first_cut].1).expect("truncated");
        self.cut_lines.extend(self.live_lines.drain(first_cut..).map(|(index, _)| index));
    }

    /// Deletes all files, and begins an empty one.
    pub fn wipe(&mut self, tick: Tick) {
        for generation in self.generations.iter_mut().filter(|generation| generation.deleted.is_none()) {
            fs::remove_file(&generation.file).expect("deleted");
            generation.deleted = Some(tick);
        }
        self.begin_generation(tick);
    }

    pub fn rotate_if_due(&mut self, tick: Tick) {
        if tick < self.next_rotation {
            return;
        }

        let count = self.generations.len();
        let rotated = if self.rotation == Rotation::Kubelet {
            self.compress_last_rotated();
            suffixed(&self.live, &format!(".20250601-10{:02}{:02}", count / 60, count % 60))
        } else {
            self.renumber();
            if self.rotation == Rotation::Create {
                self.compress_last_rotated();
            }
            suffixed(&self.rotated_base, ".1")
        };

        if matches!(self.rotation, Rotation::CopyTruncate | Rotation::CopyToOldDir) {
            fs::copy(&self.live, &rotated).expect("copied");
        } else {
            fs::rename(&self.live, &rotated).expect("renamed");
        }

        let old = &mut self.generations[count - 1];
        old.rotated = Some(tick);
        old.file = rotated;
        self.begin_generation(tick);
    }

    fn begin_generation(&mut self, tick: Tick) {
        File::create(&self.live).expect("writable");
        self.live_lines.clear();
        self.next_rotation = tick + self.random.random_range(ROTATION_TICKS);

        let lines = self.lines.len()..self.lines.len();
        self.generations.push(Generation {
            lines,
            created: tick,
            rotated: None,
            deleted: None,
            file: self.live.clone(),
        });
    }

    /// Deletes the files beyond those that are kept, as far as they were rotated by the tick `rotated_by`.
    pub fn delete_old(&mut self, rotated_by: Tick, tick: Tick) {
        let surplus = self.generations.len().saturating_sub(1 + KEPT);
        for generation in &mut self.generations[..surplus] {
            if generation.deleted.is_none() && generation.rotated <= Some(rotated_by) {
                fs::remove_file(&generation.file).expect("deleted");
                generation.deleted = Some(tick);
            }
        }
    }

    /// Raises the number of each rotated file by one, the oldest first.
    fn renumber(&mut self) {
        let count = self.generations.len();
        for (index, generation) in self.generations[..count - 1].iter_mut().enumerate() {
            if generation.deleted.is_none() {
                let is_compressed = generation.file.extension().is_some_and(|extension| extension == "gz");
                let ending = if is_compressed { ".gz" } else { "" };
                let renamed = suffixed(&self.rotated_base, &format!(".{}{ending}", count - index));
                fs::rename(&generation.file, &renamed).expect("renamed");
                generation.file = renamed;
            }
        }
    }

    /// logrotate keeps the file's time, and the kubelet writes under a temporary name.
    fn compress_last_rotated(&mut self) {
        let [.., generation, _] = &mut self.generations[..] else { return };
        if generation.deleted.is_some() {
            return;
        }

        let compressed = suffixed(&generation.file, ".gz");
        let is_kubelet = self.rotation == Rotation::Kubelet;
        let written = if is_kubelet { suffixed(&generation.file, ".tmp") } else { compressed.clone() };

        let mut encoder = GzEncoder::new(File::create(&written).expect("writable"), Compression::none());
        encoder.write_all(&fs::read(&generation.file).expect("readable")).expect("written");
        let file = encoder.finish().expect("written");
        if is_kubelet {
            fs::rename(&written, &compressed).expect("renamed");
        } else {
            let modified = fs::metadata(&generation.file).and_then(|metadata| metadata.modified());
            file.set_modified(modified.expect("a time")).expect("our file");
        }

        fs::remove_file(&generation.file).expect("deleted");
        generation.file = compressed;
    }
}
