//! Writes numbered lines into a log, rotates it as logrotate, the kubelet or a logging library does, and
//! keeps the ledger of its files.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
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
/// How long an archive grows under its final name.
const GROWTH_TICKS: Tick = 3;
/// How long after its rotation a file keeps a wrong mode. The next file has lines by then.
const WRONG_MODE_TICKS: Tick = 4;
/// A power cut leaves at least this much of a file, by which the agent recognises it.
const SYNCED_BYTES: u64 = 4_096;
/// Each line has this secret, and must arrive with as many asterisks instead.
const SECRET: &str = "hunter2";

/// The word before the secret in the logs at this path or pattern. No input's mask fits another's logs.
pub fn secret_name(path: &str) -> &'static str {
    if path.starts_with("containers/") { "token" } else { "password" }
}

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
    /// Log4j without a fixed name: each file has the next number, and the last one is compressed.
    Numbered,
    /// Logback with a fixed name: the file gets a temporary name, and is compressed under its final one.
    Logback,
    /// logrotate with `create`, and every other time with a mode that keeps the agent out.
    WrongMode,
}

impl Rotation {
    pub const ALL: [Self; 8] = [
        Self::Create,
        Self::CopyTruncate,
        Self::Kubelet,
        Self::CreateInOldDir,
        Self::CopyToOldDir,
        Self::Numbered,
        Self::Logback,
        Self::WrongMode,
    ];

    /// Whether the agent is not told where the rotated files are.
    pub const fn is_out_of_sight(self) -> bool {
        matches!(self, Self::CreateInOldDir | Self::CopyToOldDir)
    }

    /// The path that the agent follows, relative to its host's directory. For `Numbered` it is what the paths
    /// begin with.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Create => "log/app.log",
            Self::CopyTruncate => "log/legacy.log",
            Self::Kubelet => "containers/shop.log",
            Self::CreateInOldDir => "log/moved.log",
            Self::CopyToOldDir => "log/copied.log",
            Self::Numbered => "log/hour-",
            Self::Logback => "log/spring.log",
            Self::WrongMode => "log/private.log",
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
    /// Since when it is rotated, complete and readable.
    pub settled: Option<Tick>,
    file: PathBuf,
}

/// An archive that lacks about its second half.
struct Growing {
    original: PathBuf,
    rest: Vec<u8>,
}

pub fn gzip(path: &Path) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(&fs::read(path).expect("readable")).expect("written");
    encoder.finish().expect("written")
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("our file");
}

pub struct Log {
    pub rotation: Rotation,
    /// Each line that was written, with its secret masked. It begins with the host, the path and its index.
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
    /// The archive of the last rotated file, while that is incomplete.
    growing: Option<Growing>,
    next_rotation: Tick,
    random: SmallRng,
}

fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    format!("{}{suffix}", path.display()).into()
}

impl Log {
    pub fn create(dir: &Path, host: &str, rotation: Rotation) -> Self {
        let followed = dir.join(rotation.path());
        let live = match rotation {
            Rotation::Kubelet => dir.join("pods/shop/0.log"),
            Rotation::Numbered => suffixed(&followed, "0.log"),
            _ => followed.clone(),
        };
        let rotated_base = if rotation.is_out_of_sight() {
            dir.join(rotation.path().replace('/', "/old/"))
        } else if rotation == Rotation::Numbered {
            followed.clone()
        } else {
            live.clone()
        };
        for path in [&followed, &live, &rotated_base] {
            fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
        }
        File::create(&live).expect("writable");
        if rotation == Rotation::Kubelet {
            std::os::unix::fs::symlink(&live, followed).expect("a link");
        }

        let first = Generation {
            lines: 0..0,
            created: 0,
            rotated: None,
            deleted: None,
            settled: None,
            file: live.clone(),
        };
        Self {
            rotation,
            lines: Vec::new(),
            generations: vec![first],
            cut_lines: BTreeSet::new(),
            host: host.to_owned(),
            live,
            live_lines: Vec::new(),
            rotated_base,
            growing: None,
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
                "{} {} {} {}={SECRET} {}",
                self.host,
                self.rotation.path(),
                self.lines.len(),
                secret_name(self.rotation.path()),
                BASE64.encode(filler)
            );

            if self.rotation == Rotation::Kubelet {
                let (front, back) = line.split_at(line.len() / 2);
                text +=
                    &format!("2025-06-01T10:00:00Z stdout P {front}\n2025-06-01T10:00:00Z stdout F {back}\n");
            } else {
                text += &format!("{line}\n");
            }
            self.lines.push(line.replacen(SECRET, &"*".repeat(SECRET.len()), 1));
        }

        file.write_all(text.as_bytes()).expect("written");
        self.generations.last_mut().expect("the live file").lines.end = self.lines.len();
        self.grow_archive();
    }

    /// Adds a byte to the incomplete archive. Ticks grow on a busy machine, and the agent takes an archive
    /// that stands still for a corrupt one.
    fn grow_archive(&mut self) {
        let (Some(growing), [.., last, _]) = (&mut self.growing, &self.generations[..]) else { return };
        if growing.rest.len() > 1 {
            let mut archive = File::options().append(true).open(&last.file).expect("writable");
            archive.write_all(&[growing.rest.remove(0)]).expect("written");
        }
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
        self.settle(tick);
        for generation in self.generations.iter_mut().filter(|generation| generation.deleted.is_none()) {
            fs::remove_file(&generation.file).expect("deleted");
            generation.deleted = Some(tick);
        }
        self.begin_generation(tick);
    }

    pub fn rotate_if_due(&mut self, tick: Tick) {
        let wait = if self.growing.is_some() { GROWTH_TICKS } else { WRONG_MODE_TICKS };
        if self.generations.last().is_some_and(|live| tick >= live.created + wait) {
            self.settle(tick);
        }
        if tick < self.next_rotation {
            return;
        }

        let count = self.generations.len();
        let rotated = match self.rotation {
            Rotation::Numbered => self.begin_archive(self.live.clone(), suffixed(&self.live, ".gz")),
            Rotation::Logback => {
                let temporary = suffixed(&self.live, &format!(".2025-06-01.{count}123456.tmp"));
                fs::rename(&self.live, &temporary).expect("renamed");
                self.begin_archive(temporary, suffixed(&self.live, &format!(".2025-06-01.{count}.gz")))
            }
            _ => self.rename_or_copy(),
        };

        let is_settled = self.growing.is_none() && self.rotation != Rotation::WrongMode;
        let old = &mut self.generations[count - 1];
        old.rotated = Some(tick);
        old.settled = is_settled.then_some(tick);
        old.file = rotated;

        self.begin_generation(tick);
        if self.rotation == Rotation::WrongMode && count % 2 == 1 {
            set_mode(&self.live, 0o200);
        }
    }

    /// Completes the archive of the last rotated file, or corrects that file's mode.
    fn settle(&mut self, tick: Tick) {
        let [.., last, _] = &mut self.generations[..] else { return };
        if last.settled.is_some() || last.deleted.is_some() {
            return;
        }

        if let Some(Growing { original, rest }) = self.growing.take() {
            let mut archive = File::options().append(true).open(&last.file).expect("writable");
            archive.write_all(&rest).expect("written");
            fs::remove_file(original).expect("deleted");
        }
        set_mode(&last.file, 0o644);
        last.settled = Some(tick);
    }

    /// Ends all that keeps the agent from reading a file.
    pub fn settle_all(&mut self, tick: Tick) {
        self.settle(tick);
        set_mode(&self.live, 0o644);
    }

    /// Writes the first half of `archive`, and returns its path.
    fn begin_archive(&mut self, original: PathBuf, archive: PathBuf) -> PathBuf {
        let mut bytes = gzip(&original);
        let rest = bytes.split_off(bytes.len() / 2);
        fs::write(&archive, bytes).expect("written");
        self.growing = Some(Growing { original, rest });
        archive
    }

    /// Rotates as logrotate or the kubelet does. Returns the rotated file's path.
    fn rename_or_copy(&mut self) -> PathBuf {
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
        rotated
    }

    fn begin_generation(&mut self, tick: Tick) {
        if self.rotation == Rotation::Numbered {
            self.live = suffixed(&self.rotated_base, &format!("{}.log", self.generations.len()));
        }
        File::create(&self.live).expect("writable");
        self.live_lines.clear();
        self.next_rotation = tick + self.random.random_range(ROTATION_TICKS);

        let lines = self.lines.len()..self.lines.len();
        self.generations.push(Generation {
            lines,
            created: tick,
            rotated: None,
            deleted: None,
            settled: None,
            file: self.live.clone(),
        });
    }

    /// Deletes the files beyond those that are kept, as far as they had settled by the tick `settled_by`.
    pub fn delete_old(&mut self, settled_by: Tick, tick: Tick) {
        let surplus = self.generations.len().saturating_sub(1 + KEPT);
        for generation in &mut self.generations[..surplus] {
            if generation.deleted.is_none() && generation.settled <= Some(settled_by) {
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

        let mut file = File::create(&written).expect("writable");
        file.write_all(&gzip(&generation.file)).expect("written");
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
