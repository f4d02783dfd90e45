//! The storage layer of broker and coordinator: the disk behind a small trait, and the commit journal
//! (write-path.md).
//!
//! | module | job |
//! |---|---|
//! | [`disk`] | the trait [`disk::Disk`] and the real one, [`disk::FsDisk`]: the only `std::fs` outside the binary |
//! | [`write_behind`] | a file whose appends wait in memory, to be joined or written by direct I/O |
//! | [`chunk_pool`] | the bounded memory in which small appends are joined |
//! | [`staging`] | aligned memory for those writes |
//! | [`buffer`] | reused memory for large requests, journal writes and uploads |
//! | [`pool`] | keeps such memory for a few seconds |
//! | [`sizing`] | how many bytes in flight the machine can afford |
//! | [`contention`] | the journals' share of each disk, and its budget for bulk bytes in flight |
//! | [`probe`] | whether a disk takes a durable write; scratch files for timing it |
//! | [`reserve`] | space that is kept for the writes that end a full disk |
//! | [`space`] | the size and the free space of a file system |
//! | [`journal`] | group commit of opaque entries into preallocated blocks, direct and synchronous |
//!
//! Synchronous, without sockets or wire formats.

pub mod buffer;
pub mod chunk_pool;
pub mod contention;
pub mod disk;
pub mod journal;
pub mod pool;
pub mod probe;
pub mod reserve;
pub mod sizing;
pub mod space;
pub mod staging;
pub mod write_behind;

// Unit tests are a second build of this crate, whose `Disk` is not the trait that `loggos-disk-sim`
// implements. So they compile that crate's source as a module.
#[cfg(test)]
extern crate self as loggos_storage;
#[cfg(test)]
#[path = "../../../tests/disk-sim/src/lib.rs"]
pub mod disk_sim;
