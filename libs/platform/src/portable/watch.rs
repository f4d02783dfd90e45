//! No notifications: the caller polls.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use crate::types::{Event, Watch};

pub fn open() -> io::Result<OwnedFd> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn add(_queue: &OwnedFd, _dir: &Path) -> io::Result<Watch> {
    Err(io::ErrorKind::Unsupported.into())
}

pub const fn remove(_queue: &OwnedFd, _watch: Watch) {}

pub const fn read(_queue: &OwnedFd, _on_event: &mut dyn FnMut(Event<'_>)) {}

pub const fn sees_every_write(_dir: &Path) -> bool {
    false
}
