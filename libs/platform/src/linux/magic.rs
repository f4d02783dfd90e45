//! The numbers by which `statfs` names file systems.

use rustix::fs::StatFs;

pub const BTRFS: u32 = 0x9123_683e;
/// Also ext2 and ext3.
pub const EXT4: u32 = 0xef53;
pub const F2FS: u32 = 0xf2f5_2010;
pub const OVERLAY: u32 = 0x794c_7630;
pub const RAMFS: u32 = 0x8584_58f6;
pub const TMPFS: u32 = 0x0102_1994;
pub const XFS: u32 = 0x5846_5342;
pub const ZFS: u32 = 0x2fc1_2fc1;

/// The field's type differs between architectures.
pub const fn of(file_system: &StatFs) -> u32 {
    file_system.f_type as u32
}
