//! A temporary directory in which agents, loads and mirrors run with their log in a file, for tests of their
//! output.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use loggos_harness::{Process, binary, eventually, loggos};
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};

/// The working directory of the commands that it starts. Programs in it come first in their `PATH`.
pub struct Scratch(TempDir);

/// A command in the background; it ends with its test.
pub struct Running {
    process: Process,
    log: NamedTempFile,
}

impl Scratch {
    pub fn new() -> Self {
        Self(TempDir::with_prefix("loggos-").expect("a directory"))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect("writable");
    }

    /// Starts `loggos` with the words of `line`.
    pub fn start(&self, line: &str) -> Running {
        self.start_with_stderr(line, None)
    }

    /// The same, with stderr elsewhere than in the log.
    pub fn start_with_stderr(&self, line: &str, stderr: Option<File>) -> Running {
        self.spawn(&mut Command::new(binary()), line, stderr)
    }

    /// The same, with an environment variable.
    pub fn start_with_variable(&self, line: &str, name: &str, value: &str) -> Running {
        self.spawn(Command::new(binary()).env(name, value), line, None)
    }

    /// The same, with several.
    pub fn start_with_variables(&self, line: &str, variables: &[(&str, &str)]) -> Running {
        self.spawn(Command::new(binary()).envs(variables.iter().copied()), line, None)
    }

    fn spawn(&self, command: &mut Command, line: &str, stderr: Option<File>) -> Running {
        let log = NamedTempFile::new().expect("a file");
        let output = || log.as_file().try_clone().expect("a descriptor");
        command
            .args(line.split_whitespace())
            .current_dir(self.0.path())
            .env("PATH", format!("{}:{}", self.0.path().display(), std::env::var("PATH").unwrap_or_default()))
            .stdin(Stdio::null())
            .stdout(output())
            .stderr(stderr.unwrap_or_else(output));
        Running { process: Process::start(command).watching(log.reopen().expect("a descriptor")), log }
    }

    /// Runs a command that must end with `code` and say each of `words`.
    #[track_caller]
    pub fn run(&self, line: &str, code: i32, words: &[&str]) {
        self.start(line).ends(code, words);
    }

    /// Produces the lines of `input`, with the topic and flags in `arguments`.
    #[track_caller]
    pub fn produce(&self, arguments: &str, input: impl AsRef<[u8]>) {
        self.write("input", input);
        self.ok(&format!("produce {arguments} input"));
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub fn ok(&self, line: &str) {
        self.run(line, 0, &[]);
    }
}

impl Running {
    pub fn log(&self) -> String {
        fs::read_to_string(self.log.path()).expect("text")
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        self.process.signal(signal);
    }

    /// Waits for the end, and returns the exit code.
    pub fn wait(&mut self) -> Option<i32> {
        eventually("the command ends", || self.process.exit_status().is_some());
        self.process.wait().expect("it has ended").code()
    }

    /// Waits for the end, which must come with `code` and each of `words`.
    #[track_caller]
    pub fn ends(mut self, code: i32, words: &[&str]) {
        assert_eq!(self.wait(), Some(code));
        for word in words {
            assert!(self.log().contains(word), "it didn't say {word:?}");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.process.kill();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// The arguments that print a whole topic.
pub const fn consume_as_json<'a>(bootstrap: &'a str, topic: &'a str) -> [&'a str; 9] {
    ["consume", topic, "--from", "beginning", "--stop-at-end", "--format", "json", "--bootstrap", bootstrap]
}

/// Waits until a topic has `count` records, and returns all that it has.
pub fn records(bootstrap: &str, topic: &str, count: usize) -> Vec<Value> {
    let mut found = Vec::new();
    eventually(&format!("{topic} has {count} records"), || {
        let output = loggos(&consume_as_json(bootstrap, topic));
        found =
            serde_json::Deserializer::from_slice(&output.stdout).into_iter().map_while(Result::ok).collect();
        found.len() >= count
    });
    found
}

/// The values of records, as text.
pub fn values(records: &[Value]) -> Vec<&str> {
    records.iter().map(|record| record["value"].as_str().expect("text")).collect()
}
