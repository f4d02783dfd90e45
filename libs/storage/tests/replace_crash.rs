//! The replacement of a file, with a crash at every step on the simulated disk.

use std::io;
use std::path::Path;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_storage::disk::{Disk, OpenMode, ReplaceOptions};

const FILE: &str = "/data/file";
/// How many outcomes of each crash are drawn.
const SEEDS: u64 = 16;

fn read(disk: &SimDisk) -> io::Result<Vec<u8>> {
    let file = disk.open(Path::new(FILE), OpenMode { read_only: true, ..OpenMode::default() })?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

#[test]
fn a_crash_at_any_step_leaves_the_old_file_or_the_new_one() -> io::Result<()> {
    let path = Path::new(FILE);
    let old = vec![1; 3000];
    let new = [vec![2; 5000], vec![3; 5000]].concat();

    for seed in 0..SEEDS {
        for step in 0.. {
            let disk = SimDisk::new(seed, Faults::default());
            disk.create_dir_all(Path::new("/data"))?;
            disk.replace(path, &old)?;

            disk.set_faults(Faults { crash_at: Some(disk.steps() + step), ..Faults::default() });
            let replaced = disk.replace_with(path, ReplaceOptions::default(), &mut |file| {
                new.chunks(4000).try_for_each(|piece| file.write_all(piece))
            });
            let has_crashed = disk.has_crashed();

            let disk = disk.after_crash(seed, Faults::default());
            let found = read(&disk)?;
            assert!(found == new || (found == old && replaced.is_err()), "seed {seed}, step {step}");

            disk.replace(path, b"short")?;
            assert_eq!(read(&disk)?, b"short", "nothing of a leftover remains");

            if step > 0 && !has_crashed {
                break;
            }
        }
    }
    Ok(())
}
