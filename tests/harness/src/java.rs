//! The command line of a JVM.

use std::path::Path;
use std::process::Command;

use crate::paths::peer_path;
use crate::skip;
use crate::skip::have;

/// A JVM's class path and options. The caller adds the main class to [`Java::command`].
#[derive(Clone, Debug)]
pub struct Java {
    class_path: String,
    options: Vec<String>,
}

impl Java {
    /// With the jars in this directory.
    pub fn with_jars(dir: &Path) -> Self {
        Self { class_path: format!("{}/*", dir.display()), options: Vec::new() }
    }

    /// With the classes and jars of `target/peers/<peer>`, which the caller cannot do without.
    pub fn of(peer: &str) -> Self {
        let class_path = format!("{0}/build/classes:{0}/lib/*", peer_path(peer).display());
        Self { class_path, options: Vec::new() }
    }

    /// Like [`Java::of`], but the test is skipped if Java or the jars are missing.
    pub fn fetched(peer: &str) -> Option<Self> {
        // A failed fetch leaves an empty directory.
        if !peer_path(peer).join("lib").read_dir().is_ok_and(|mut jars| jars.next().is_some()) {
            skip!("no jars of {peer} (make setup or make interop fetches them)");
            return None;
        }
        have("java").then(|| Self::of(peer))
    }

    /// Adds an option for the JVM.
    pub fn option(mut self, option: impl Into<String>) -> Self {
        self.options.push(option.into());
        self
    }

    /// Limits the heap, as in `256m`.
    pub fn heap(self, size: &str) -> Self {
        self.option(format!("-Xmx{size}"))
    }

    /// Leaves out the optimising compiler, which a short run doesn't repay.
    pub fn quick_compiler(self) -> Self {
        self.option("-XX:TieredStopAtLevel=1")
    }

    /// The quick compiler and the serial collector, for JVMs that share a small machine.
    pub fn lean(self) -> Self {
        self.quick_compiler().option("-XX:+UseSerialGC")
    }

    /// Sets the level of slf4j's simple logger.
    pub fn log_level(self, level: &str) -> Self {
        self.option(format!("-Dorg.slf4j.simpleLogger.defaultLogLevel={level}"))
    }

    /// The command line from `java` to the class path, for a wrapper such as `timeout`.
    pub fn words(&self) -> Vec<String> {
        [&["java".to_owned()][..], &self.options, &["-cp".to_owned(), self.class_path.clone()]].concat()
    }

    /// The command, up to the class path.
    pub fn command(&self) -> Command {
        let mut command = Command::new("java");
        command.args(&self.words()[1..]);
        command
    }

    /// The same with stderr merged into stdout, for programs whose order of lines matters.
    pub fn merged_command(&self) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", "exec \"$0\" \"$@\" 2>&1"]).args(self.words());
        command
    }
}
