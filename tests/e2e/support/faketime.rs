//! A wrong wall clock, by libfaketime. The monotonic clock stays true.

use std::path::Path;

/// Wraps a command, whose clock is then off by the seconds in the file `clock` of this directory.
pub fn wrapper(directory: &Path) -> [String; 6] {
    [
        "env",
        "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1",
        "FAKETIME_DONT_FAKE_MONOTONIC=1",
        "NO_FAKE_STAT=1",
        "FAKETIME_CACHE_DURATION=1",
        &format!("FAKETIME_TIMESTAMP_FILE={}/clock", directory.display()),
    ]
    .map(str::to_owned)
}
