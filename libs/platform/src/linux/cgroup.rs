//! The memory limit of a process's control group, as a container or a systemd unit sets it.

use std::fs::read_to_string;
use std::path::Path;

/// Control groups of version 1 show a huge number for no limit.
const UNLIMITED: u64 = 1 << 60;

/// The files with a limit, each with the key that precedes the number. Above `memory.high`, the kernel all
/// but stops a process.
const VERSION_2_LIMITS: [(&str, &str); 2] = [("memory.max", ""), ("memory.high", "")];
/// A container sees the limits of its group's ancestors only as `hierarchical_memory_limit`.
const VERSION_1_LIMITS: [(&str, &str); 2] =
    [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")];

/// The lowest limit in bytes of the group of `process`, a directory in `/proc`, and of its ancestors.
pub fn memory_limit(process: &Path) -> Option<u64> {
    lowest_limit(&read_to_string(process.join("cgroup")).ok()?, Path::new("/sys/fs/cgroup"))
}

fn lowest_limit(groups: &str, mount: &Path) -> Option<u64> {
    let of_group = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let settings = if controllers.is_empty() { VERSION_2_LIMITS } else { VERSION_1_LIMITS };

        let dirs = Path::new(group).ancestors().map(|group| mount.join(controllers).join(group));
        dirs.flat_map(|dir| settings.map(|(file, key)| read_limit(&dir.join(file), key))).flatten().min()
    };
    groups.lines().filter_map(of_group).min().filter(|limit| *limit < UNLIMITED)
}

fn read_limit(file: &Path, key: &str) -> Option<u64> {
    read_to_string(file).ok()?.lines().find_map(|line| line.strip_prefix(key)?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_either_version_counts() {
        let mount = tempfile::tempdir().expect("a directory");
        let set = |group: &str, file: &str, limit: &str| {
            std::fs::create_dir_all(mount.path().join(group)).expect("created");
            std::fs::write(mount.path().join(group).join(file), format!("{limit}\n")).expect("written");
        };
        set("pod/server", "memory.max", "max");
        set("memory", "memory.limit_in_bytes", "9223372036854771712");
        assert_eq!(lowest_limit("4:memory:/\n0::/pod/server\n", mount.path()), None);
        set("pod", "memory.max", "300");
        set("", "memory.max", "500");
        assert_eq!(lowest_limit("0::/pod/server\n", mount.path()), Some(300));
        assert_eq!(lowest_limit("0::/\n", mount.path()), Some(500));
        // Docker mounts the container's own group as the root.
        set("memory", "memory.limit_in_bytes", "200");
        assert_eq!(lowest_limit("5:cpu:/docker/a\n4:memory:/docker/a\n", mount.path()), Some(200));

        set("pod/server", "memory.high", "100");
        assert_eq!(lowest_limit("0::/pod/server\n", mount.path()), Some(100));
        set("memory", "memory.stat", "cache 1\nhierarchical_memory_limit 150\nhierarchical_memsw_limit 2");
        assert_eq!(lowest_limit("4:memory:/docker/a\n", mount.path()), Some(150));
    }
}
