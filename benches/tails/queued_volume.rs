//! A volume that serves all reads and writes from one queue, at a limited rate. Needs root and FUSE.
//!
//! The kernel's own throttle grants 100 ms of its limit at once, so a write waits equally long however much
//! is queued. Here a loop device's image is a FUSE file, whose one thread takes its time over each request.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use tempfile::TempDir;

/// The image is sparse.
const IMAGE_BYTES: u64 = 16 << 30;
const OPERATION_BYTES: usize = 128 << 10;
const OPERATIONS_PER_SECOND: u32 = 3_000;
/// Unused time is saved up to this much, which makes up for sleeps that end late.
const SAVED_TIME_MAX: Duration = Duration::from_millis(1);

// From the kernel's `fuse.h`, version 7.31.
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const REQUEST_HEADER_BYTES: usize = 40;
const WRITE_HEADER_BYTES: usize = 40;
const FOPEN_DIRECT_IO: u32 = 1;

/// An XFS on such a volume.
pub struct QueuedVolume {
    /// In the order of their mounts.
    mounts: Vec<PathBuf>,
    /// Settings of the loop device and the values that restore them, since the device outlives its image.
    undo: Vec<(String, String)>,
    dir: TempDir,
}

impl QueuedVolume {
    pub fn new(megabytes_per_second: u32) -> io::Result<Self> {
        let dir = TempDir::with_prefix_in("loggos-image-", "/dev/shm")?;
        let [stored, paced, mount] = ["stored", "paced", "mnt"].map(|name| dir.path().join(name));
        let mut volume = Self { mounts: Vec::new(), undo: Vec::new(), dir };

        let image = File::options().read(true).write(true).create_new(true).open(&stored)?;
        image.set_len(IMAGE_BYTES)?;
        run(Command::new("mkfs.xfs").arg("-q").arg(&stored))?;

        // The root of this FUSE mount is a plain file, so no name is ever looked up.
        let fuse = File::options().read(true).write(true).open("/dev/fuse")?;
        let options = "fd=0,rootmode=100000,user_id=0,group_id=0";
        File::create(&paced)?;
        let mut command = Command::new("mount");
        run(command
            .args(["-i", "-t", "fuse", "-o", options, "volume"])
            .arg(&paced)
            .stdin(fuse.try_clone()?))?;
        volume.mounts.push(paced.clone());
        let queue = Queue { image, megabytes_per_second, busy_until: Instant::now() };
        // The thread ends with an error when the file is unmounted.
        std::thread::spawn(move || queue.serve(fuse));

        fs::create_dir(&mount)?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&paced).arg(&mount))?;
        volume.mounts.push(mount.clone());

        let device = mount.metadata()?.dev();
        let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        for (name, value) in [("read_ahead_kb", "128"), ("write_cache", "write through")] {
            let file = format!("/sys/dev/block/{device}/queue/{name}");
            volume.undo.push((file.clone(), fs::read_to_string(&file)?));
            fs::write(file, value)?;
        }
        Ok(volume)
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mnt")
    }
}

impl Drop for QueuedVolume {
    fn drop(&mut self) {
        for (file, value) in &self.undo {
            let _ = fs::write(file, value);
        }
        for mount in self.mounts.iter().rev() {
            let _ = run(Command::new("umount").arg("-l").arg(mount));
        }
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    if command.status()?.success() { Ok(()) } else { Err(io::Error::other(format!("{command:?} failed"))) }
}

struct Queue {
    image: File,
    megabytes_per_second: u32,
    busy_until: Instant,
}

impl Queue {
    fn serve(mut self, mut fuse: File) -> io::Result<()> {
        let mut buffer = vec![0; 2 * OPERATION_BYTES];
        loop {
            let len = fuse.read(&mut buffer)?;
            let (header, body) = buffer[..len].split_at(REQUEST_HEADER_BYTES);
            let opcode = u32::from_ne_bytes(field(header, 4));
            if opcode == INTERRUPT {
                continue;
            }

            let (error, response) = match self.respond(opcode, body)? {
                Some(response) => (0, response),
                // The kernel takes a flush that isn't implemented for done.
                None => (-Errno::NOSYS.raw_os_error(), Vec::new()),
            };
            let len = 16 + response.len() as u32;
            let request_id = &header[8..16];
            fuse.write_all(&[&len.to_ne_bytes(), &error.to_ne_bytes(), request_id, &response].concat())?;
        }
    }

    fn respond(&mut self, opcode: u32, body: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let position = || u64::from_ne_bytes(field(body, 8));
        let len = || u32::from_ne_bytes(field(body, 16));

        let response = match opcode {
            // The version, and the largest write.
            INIT => structure(64, &[(0, 7), (4, 31), (20, OPERATION_BYTES as u32)]),
            GETATTR => {
                // The mode, and the number of links.
                let mut attributes = structure(104, &[(76, 0o100_600), (80, 1)]);
                attributes[24..32].copy_from_slice(&IMAGE_BYTES.to_ne_bytes());
                attributes
            }
            OPEN => structure(16, &[(8, FOPEN_DIRECT_IO)]),
            READ => {
                let mut bytes = vec![0; len() as usize];
                self.image.read_exact_at(&mut bytes, position())?;
                self.take_time(len());
                bytes
            }
            WRITE => {
                self.image.write_all_at(&body[WRITE_HEADER_BYTES..], position())?;
                self.take_time(len());
                structure(8, &[(0, len())])
            }
            _ => return Ok(None),
        };
        Ok(Some(response))
    }

    fn take_time(&mut self, bytes: u32) {
        let for_bytes = Duration::from_micros(bytes.into()) / self.megabytes_per_second;
        let for_operation = Duration::from_secs(1) / OPERATIONS_PER_SECOND;

        let now = Instant::now();
        let earliest = now.checked_sub(SAVED_TIME_MAX).unwrap_or(now);
        self.busy_until = self.busy_until.max(earliest) + for_bytes.max(for_operation);
        std::thread::sleep(self.busy_until.saturating_duration_since(now));
    }
}

fn field<const LEN: usize>(bytes: &[u8], position: usize) -> [u8; LEN] {
    *bytes[position..].first_chunk().expect("the kernel sends whole requests")
}

/// A structure of `len` bytes, which are zero but for the fields at these positions.
fn structure(len: usize, fields: &[(usize, u32)]) -> Vec<u8> {
    let mut bytes = vec![0; len];
    for (position, value) in fields {
        bytes[*position..][..4].copy_from_slice(&value.to_ne_bytes());
    }
    bytes
}
