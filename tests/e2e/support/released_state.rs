//! The states that releases have written; tests/released/README.md says what each holds.

use std::fs::File;
use std::process::{Command, Stdio};

use loggos_harness::root;

use super::scratch::Scratch;

/// Unpacks an archive of tests/released, such as `fcea402/killed`, into a new directory.
pub fn unpack(archive: &str) -> Scratch {
    let scratch = Scratch::new();
    let compressed =
        File::open(root().join(format!("tests/released/{archive}.tar.zst"))).expect("an archive");

    let mut command = Command::new("tar");
    command.args(["xf", "-"]).current_dir(scratch.path("")).stdin(Stdio::piped());
    let mut tar = command.spawn().expect("tar starts");
    zstd::stream::copy_decode(compressed, tar.stdin.take().expect("a pipe")).expect("tar reads the archive");

    assert!(tar.wait().expect("our child").success());
    scratch
}
