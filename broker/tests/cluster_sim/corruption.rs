//! Corrupts the files of a broker that is down: flipped bits, and files that are truncated, emptied or
//! removed.

use std::path::Path;

use loggos_disk_sim::SimDisk;
use loggos_protocol::batch::{HEADER_LEN, scan};
use loggos_protocol::ids::BrokerId;
use loggos_storage::disk::{Disk, OpenMode};
use rand::RngExt;

use crate::world::World;

/// The kinds of file, by how their paths end. The empty ending stands for any.
const ENDINGS: [&str; 8] = [".log", ".log", ".log", ".journal", ".journal", "checkpoint", "", ""];

fn content(disk: &SimDisk, path: &Path, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    disk.open(path, OpenMode::default()).unwrap().read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

impl World {
    pub fn corrupt(&mut self, broker: BrokerId) {
        if self.running.contains_key(&broker) {
            return;
        }
        self.faults.corrupted = Some(broker);
        let disk = self.directories[&broker].disk.clone();
        for _ in 0..self.rng.random_range(1..=3) {
            let ending = self.any(&ENDINGS);
            let mut files = disk.files();
            files.retain(|(path, len)| *len > 0 && path.to_string_lossy().ends_with(ending));
            if !files.is_empty() {
                // The newest file has the records that were acknowledged last.
                let at = if self.rng.random_bool(0.3) {
                    files.len() - 1
                } else {
                    self.rng.random_range(0..files.len())
                };
                let (path, len) = &files[at];
                self.corrupt_file(&disk, path, &content(&disk, path, *len));
                self.count("corrupted");
            }
        }
    }

    fn corrupt_file(&mut self, disk: &SimDisk, path: &Path, bytes: &[u8]) {
        // Journal files are filled with zeros in advance.
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(bytes.len(), |last| last + 1);
        let anywhere = self.rng.random_range(0..used);
        let batches: Vec<usize> = scan(bytes).map_while(Result::ok).map(|batch| batch.position).collect();
        let boundary = if batches.is_empty() { anywhere } else { self.any(&batches) };
        let (position, mask) = match self.rng.random_range(0..10) {
            0..2 => (anywhere, 1 << self.rng.random_range(0..8)),
            2 => (used - 1 - self.rng.random_range(0..used.min(60)), 1),
            // The fields outside the CRC: base offset, length, leader epoch and magic.
            3..5 => (boundary + self.rng.random_range(0..17), 1 << self.rng.random_range(0..8)),
            5 => (boundary + self.rng.random_range(0..HEADER_LEN), 1 << self.rng.random_range(0..8)),
            6..9 => {
                let len = self.any(&[0, anywhere, boundary]);
                self.trace(format_args!(
                    "{} is truncated from {} to {len} bytes",
                    path.display(),
                    bytes.len()
                ));
                let file = disk.open(path, OpenMode::default()).unwrap();
                return file.set_len(len as u64).and_then(|()| file.sync_data()).unwrap();
            }
            _ => {
                self.trace(format_args!("{} is removed", path.display()));
                return disk.remove_file(path).and_then(|()| disk.sync_dir(path.parent().unwrap())).unwrap();
            }
        };
        self.trace(format_args!("{} gets {mask:#x} flipped at byte {position} of {used}", path.display()));
        disk.flip(path, position, mask);
    }
}
