//! The environment variables of a load into an object store. Pure.

use std::ffi::OsString;
use std::path::PathBuf;

/// Unlike `/tmp`, this is on a disk and not in memory.
const LARGE_TEMPORARY_FILES: &str = "/var/tmp";

/// Where files are prepared, given the value of `TMPDIR`: the first of these that can be written.
pub fn staging_directories(tmpdir: Option<OsString>) -> Vec<PathBuf> {
    match tmpdir.filter(|value| !value.is_empty()) {
        Some(chosen) => vec![chosen.into()],
        None => vec![LARGE_TEMPORARY_FILES.into(), "/tmp".into()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_prepared_on_a_disk_unless_tmpdir_is_set() {
        assert_eq!(staging_directories(None)[0], PathBuf::from("/var/tmp"));
        assert_eq!(staging_directories(Some("/big".into())), [PathBuf::from("/big")]);
    }
}
