//! Disk faults for one server: a wrapper, built from `faulty_disk.c`, fails or delays its writes and syncs.
//! It needs no privileges, and works with any build of the binary. `disk_image` has really full and frozen
//! file systems.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use loggos_harness::{Addresses, Server};
use rustix::io::Errno;
use tempfile::TempDir;

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Each write, reservation and sync gives EIO.
    Failed,
    /// Only syncs do, and writes with `O_DSYNC`.
    FailedSyncs,
    /// No space can be reserved.
    Full,
    /// Each sync takes this long.
    Slow(Duration),
    /// No sync returns until the disk is healed.
    Hung,
    /// No write to the page cache does.
    Frozen,
}

/// The switch for the faults of the servers that run under [`FaultyDisk::wrapper`].
pub struct FaultyDisk(TempDir);

impl FaultyDisk {
    /// One that works.
    pub fn new() -> Self {
        Self(TempDir::with_prefix("loggos-faults-").expect("a temporary directory"))
    }

    /// What to put in front of the binary. The server keeps the process id that it is started with.
    pub fn wrapper(&self) -> Vec<String> {
        [program(), &self.control()].map(|path| path.display().to_string()).into()
    }

    /// A server on this disk and on free ports, not started yet. `wrapper` may add a command such as
    /// `prlimit`.
    pub fn server(&self, data_dir: &Path, wrapper: &[&str], extra: &[&str]) -> Server {
        let wrapper = self.wrapper().into_iter().chain(wrapper.iter().map(|&word| word.to_owned())).collect();
        Server::at(data_dir, Addresses::free(), wrapper, extra)
    }

    /// From now on the files with `part` in their path have the fault, such as `/`, `/broker/` or
    /// `/broker/journal/`.
    pub fn inject(&self, fault: Fault, part: &str) {
        let (eio, enospc) = (Errno::IO.raw_os_error(), Errno::NOSPC.raw_os_error());
        let (write, reserve, sync, delay) = match fault {
            Fault::Failed => (eio, eio, eio, Duration::ZERO),
            Fault::FailedSyncs => (0, 0, eio, Duration::ZERO),
            Fault::Full => (0, enospc, 0, Duration::ZERO),
            Fault::Slow(delay) => (0, 0, 0, delay),
            Fault::Frozen => (-1, 0, 0, Duration::ZERO),
            Fault::Hung => (0, 0, 0, Duration::from_secs(86_400)),
        };
        self.set(&format!("{write} {reserve} {sync} {} {part}\n", delay.as_millis()));
    }

    /// Ends the fault. Syncs that hang return.
    pub fn heal(&self) {
        self.set("");
    }

    fn set(&self, fault: &str) {
        let next = self.0.path().join("next");
        std::fs::write(&next, fault)
            .and_then(|()| std::fs::rename(&next, self.control()))
            .expect("it is set");
    }

    fn control(&self) -> PathBuf {
        self.0.path().join("fault")
    }
}

/// Builds the wrapper, once.
fn program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("faulty-disk");
        // Another test process may be running the last one.
        let fresh = program.with_extension(std::process::id().to_string());
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/support/faulty_disk.c");
        let built = Command::new("cc")
            .args(["-std=c23", "-O2", "-Wall", "-Wextra", source, "-o"])
            .arg(&fresh)
            .status();
        assert!(built.expect("a C compiler, as the build needs").success(), "{source} doesn't compile");
        std::fs::rename(&fresh, &program).expect("it is put in place");
        program
    })
}
