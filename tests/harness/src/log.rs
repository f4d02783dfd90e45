//! The log of a `loggos` process: where it goes, and whether it has a panic.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::ChildStderr;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long a pipe may stay open after the exit, as it does while a wrapper's child lives on.
const DRAIN_DEADLINE: Duration = Duration::from_secs(5);

/// A log that is searched once its process has exited.
pub(crate) enum WatchedLog {
    /// The panics that the reader of a pipe has seen. The lock lets threads share a server.
    Pipe(Mutex<Receiver<String>>),
    File(File),
}

impl WatchedLog {
    /// Drains `pipe` into the file `path`. Without one, `LOGGOS_E2E_LOG` names a directory for the file
    /// `name`, or with any other value sends the log to our stderr. The thread passes its lines to `consume`.
    pub fn drain<T: Send + 'static>(
        pipe: ChildStderr,
        name: &str,
        path: Option<PathBuf>,
        consume: impl FnOnce(&mut dyn Iterator<Item = String>) -> T + Send + 'static,
    ) -> (Self, JoinHandle<T>) {
        let requested = std::env::var_os("LOGGOS_E2E_LOG").map(PathBuf::from);
        let path = path.or_else(|| requested.as_ref().filter(|path| path.is_dir()).map(|dir| dir.join(name)));
        let mut file = path
            .map(|path| File::options().create(true).append(true).open(path).expect("a file for the log"));
        let (report, panics) = channel();
        let reader = std::thread::spawn(move || {
            consume(&mut lines(pipe).inspect(|line| {
                match &mut file {
                    Some(file) => writeln!(file, "{line}").expect("the log is written"),
                    None if requested.is_some() => eprintln!("{line}"),
                    None => {}
                }
                if is_panic(line) {
                    let _ = report.send(line.clone());
                }
            }))
        });
        (Self::Pipe(Mutex::new(panics)), reader)
    }

    /// The line of the first panic.
    pub fn first_panic(self) -> Option<String> {
        match self {
            Self::Pipe(panics) => panics.into_inner().ok()?.recv_timeout(DRAIN_DEADLINE).ok(),
            Self::File(file) => lines(file).find(|line| is_panic(line)),
        }
    }
}

/// Rust's own hook and that of the servers both write these words.
fn is_panic(line: &str) -> bool {
    line.contains(" panicked at ")
}

fn lines(log: impl Read) -> impl Iterator<Item = String> {
    let lines = BufReader::new(log).split(b'\n').map_while(Result::ok);
    lines.map(|line| String::from_utf8_lossy(&line).into_owned())
}
