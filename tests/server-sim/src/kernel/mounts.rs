//! A machine's disks, and which of them a path or an inode belongs to.

use rand::rngs::SmallRng;

use super::agenda::Agenda;
use super::disk::{Disk, InodeId};

#[derive(Clone)]
pub struct Mounts {
    /// The root disk comes first. The mount points of the others are directories in its root.
    disks: Vec<Disk>,
}

impl Mounts {
    /// An empty root disk, and an empty disk at each mount point.
    pub fn formatted(mount_points: &[&str], agenda: &mut Agenda) -> Self {
        let mut disks = vec![Disk::formatted("", agenda.new_id())];
        for mount_point in mount_points {
            disks[0].make_directory(mount_point, agenda.new_id()).unwrap();
            disks.push(Disk::formatted(mount_point, agenda.new_id()));
        }

        disks[0].sync_everything().unwrap();
        Self { disks }
    }

    pub fn all(&mut self) -> &mut [Disk] {
        &mut self.disks
    }

    fn index_for(&self, path: &str) -> usize {
        self.disks.iter().rposition(|disk| disk.covers(path)).unwrap()
    }

    /// The disk that belongs at a path, even while it is unmounted.
    pub fn disk_for(&mut self, path: &str) -> &mut Disk {
        let index = self.index_for(path);
        &mut self.disks[index]
    }

    /// The disk that a program finds at a path.
    pub fn resolve(&mut self, path: &str) -> &mut Disk {
        self.disks.iter_mut().rfind(|disk| disk.is_mounted && disk.covers(path)).unwrap()
    }

    pub fn disk_of(&mut self, inode: InodeId) -> Option<&mut Disk> {
        self.disks.iter_mut().find(|disk| disk.has(inode))
    }

    pub fn path_of(&self, inode: InodeId) -> Option<&str> {
        self.disks.iter().find_map(|disk| disk.path_of(inode).ok())
    }

    /// Gives the disks of two paths each other's mount point.
    pub fn swap(&mut self, paths: [&str; 2]) {
        let indexes = paths.map(|path| self.index_for(path));
        assert!(!indexes.contains(&0), "the root disk stays");

        let [first, second] = self.disks.get_disjoint_mut(indexes).unwrap();
        let first_mount_point = first.mount_point().to_owned();
        first.move_to(second.mount_point());
        second.move_to(&first_mount_point);
    }

    pub fn cut_power(&mut self, rng: &mut SmallRng) {
        for disk in &mut self.disks {
            disk.cut_power(rng);
        }
    }
}

mod system_tests {
    use rustix::io::Errno;

    use super::*;
    use crate::kernel::inode::Inode;

    #[test]
    fn files_follow_their_disk_and_leave_an_empty_mount_point() {
        let mut agenda = Agenda::default();
        let mut mounts = Mounts::formatted(&["/a", "/ab"], &mut agenda);
        let file = agenda.new_id();
        mounts.resolve("/a/file").create("/a/file", file, Inode::default()).unwrap();

        mounts.swap(["/a", "/ab"]);
        assert_eq!(mounts.resolve("/a/file").find("/a/file"), Err(Errno::NOENT));
        assert_eq!(mounts.resolve("/ab/file").find("/ab/file"), Ok(file));

        mounts.disk_for("/ab").is_mounted = false;
        let root_device = mounts.resolve("").device();
        let uncovered = mounts.resolve("/ab");
        assert_eq!(uncovered.device(), root_device);
        assert!(uncovered.find("/ab").is_ok());
        assert!(uncovered.below("/ab").is_empty());
    }
}
