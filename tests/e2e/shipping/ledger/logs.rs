//! Writes numbered lines into a log, rotates it as logrotate or the kubelet does, and keeps the ledger of its
//! files.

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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rotation {
    /// logrotate with `create`, `compress` and `delaycompress`.
    Create,
    /// logrotate with `copytruncate`. Nothing is written in its own gap, between the copy and the truncation.
    CopyTruncate,
    /// CRI's lines behind a link. Rotated files get a time, and all but the newest are compressed.
    Kubelet,
}

impl Rotation {
    pub const ALL: [Self; 3] = [Self::Create, Self::CopyTruncate, Self::Kubelet];

    /// The path that the agent follows, relative to its host's directory.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Create => "log/app.log",
            Self::CopyTruncate => "log/legacy.log",
            Self::Kubelet => "containers/shop.log",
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
    host: String,
    /// The file that is written.
    live: PathBuf,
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
        for path in [&followed, &live] {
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
            host: host.to_owned(),
            live,
            next_rotation: ROTATION_TICKS.end,
            random: seeded((host, rotation)),
        }
    }

    /// Appends lines that have so many random bytes each, which no codec shrinks.
    pub fn write(&mut self, count: usize, random_bytes: usize) {
        let mut text = String::new();
        for _ in 0..count {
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

        let mut file = File::options().append(true).open(&self.live).expect("writable");
        file.write_all(text.as_bytes()).expect("written");
        self.generations.last_mut().expect("the live file").lines.end = self.lines.len();
    }

    pub fn rotate_if_due(&mut self, tick: Tick) {
        if tick < self.next_rotation {
            return;
        }
        self.next_rotation = tick + self.random.random_range(ROTATION_TICKS);

        let count = self.generations.len();
        let rotated = if self.rotation == Rotation::Kubelet {
            self.compress_last_rotated();
            suffixed(&self.live, &format!(".20250601-10{:02}{:02}", count / 60, count % 60))
        } else {
            self.renumber();
            if self.rotation == Rotation::Create {
                self.compress_last_rotated();
            }
            suffixed(&self.live, ".1")
        };

        if self.rotation == Rotation::CopyTruncate {
            fs::copy(&self.live, &rotated).expect("copied");
        } else {
            fs::rename(&self.live, &rotated).expect("renamed");
        }
        File::create(&self.live).expect("writable");

        let old = &mut self.generations[count - 1];
        old.rotated = Some(tick);
        old.file = rotated;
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
                let renamed = suffixed(&self.live, &format!(".{}{ending}", count - index));
                fs::rename(&generation.file, &renamed).expect("renamed");
                generation.file = renamed;
            }
        }
    }

    /// logrotate keeps the file's time, and the kubelet writes under a temporary name.
    fn compress_last_rotated(&mut self) {
        let [.., generation, _] = &mut self.generations[..] else { return };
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
