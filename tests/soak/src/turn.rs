//! One turn: a process of a test binary, with its output in a file.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use loggos_seeds::REPLAY_VARIABLE;
use loggos_seeds::soak::{FIRST_SEED_VARIABLE, Progress, TURN_MS_VARIABLE};

use crate::build::Executable;
use crate::catalog::{Entry, Kind};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A simulation or a property that takes this long hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(180);
/// A long life of five real servers takes a minute of CPU time, and one test runs it twice.
const SERVERS_HANG_TIMEOUT: Duration = Duration::from_secs(600);
/// The unit of CPU time in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Outcome {
    pub progress: Progress,
    pub elapsed: Duration,
    pub cpu_time: Duration,
    pub failure: Option<Failure>,
}

pub struct Failure {
    pub seed: u64,
    pub is_hang: bool,
    pub log: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Passed,
    Failed,
    Hung,
    OutOfTime,
}

fn command(entry: &Entry, executable: &Executable, seed: u64) -> Command {
    let mut command = Command::new(&executable.path);
    command.current_dir(&executable.directory).stdin(Stdio::null());
    if let Some(server) = &executable.server {
        command.env("LOGGOS_BINARY", server);
    }
    command.args([entry.test, "--test-threads=1"]);

    match entry.kind {
        Kind::Simulation => {
            command.args(["--exact", "--nocapture"]);
            command.env(FIRST_SEED_VARIABLE, seed.to_string());
        }
        Kind::Properties => {
            command.args(["--skip", "many_seeds"]);
            command.env("PROPTEST_RNG_SEED", seed.to_string());
        }
        Kind::Round { variables, .. } => {
            command.args(["--include-ignored", "--nocapture"]);
            command.env("PROPTEST_RNG_SEED", seed.to_string());
            command.env(FIRST_SEED_VARIABLE, seed.to_string());
            command.envs(variables.iter().copied().filter(|(name, _)| std::env::var_os(name).is_none()));
        }
    }
    command
}

/// Runs one seed with its output on the terminal, and returns whether it passes.
pub fn replay(entry: &Entry, executable: &Executable, seed: u64) -> io::Result<bool> {
    let mut command = command(entry, executable, seed);
    if entry.kind == Kind::Simulation {
        command.env(REPLAY_VARIABLE, seed.to_string());
    }
    Ok(command.status()?.success())
}

pub fn take(entry: &Entry, executable: &Executable, seed: u64, deadline: Instant) -> io::Result<Outcome> {
    let log = executable.path.with_file_name(format!("soak-{}-{seed}.log", entry.name));
    let file = File::create(&log)?;
    let mut command = command(entry, executable, seed);
    command.stdout(file.try_clone()?).stderr(file);
    // A backtrace would push the message out of the lines that are printed. A replay can have one.
    command.env("RUST_BACKTRACE", "0");
    match entry.kind {
        Kind::Simulation => _ = command.env(TURN_MS_VARIABLE, entry.kind.turn().as_millis().to_string()),
        Kind::Properties => {}
        Kind::Round { .. } => println!("{}, seed {seed}", entry.name),
    }

    let began = Instant::now();
    let (ending, cpu_time) = wait(command.spawn()?, entry, deadline)?;

    let mut progress = Progress::parse(&String::from_utf8_lossy(&fs::read(&log)?));
    if ending == Ending::Passed && progress.passed == 0 {
        if entry.kind == Kind::Simulation {
            return Err(io::Error::other(format!("{} doesn't call Seeds::run", entry.test)));
        }
        progress.passed = 1;
    }

    let failure = match ending {
        Ending::Passed | Ending::OutOfTime => {
            fs::remove_file(&log)?;
            None
        }
        Ending::Failed | Ending::Hung => {
            Some(Failure { seed: progress.unfinished.unwrap_or(seed), is_hang: ending == Ending::Hung, log })
        }
    };
    Ok(Outcome { progress, elapsed: began.elapsed(), cpu_time, failure })
}

/// Returns how the process has ended, and its CPU time.
fn wait(mut child: Child, entry: &Entry, deadline: Instant) -> io::Result<(Ending, Duration)> {
    // A killed round would leave its servers, mounts and namespaces behind. Its own waits have deadlines.
    let may_kill = !matches!(entry.kind, Kind::Round { .. });
    let hang_timeout = if entry.has_real_servers() { SERVERS_HANG_TIMEOUT } else { HANG_TIMEOUT };
    let began = Instant::now();

    loop {
        std::thread::sleep(POLL_INTERVAL);
        // Read first: the kernel forgets a process once it is waited for.
        let cpu_time = cpu_time(&child).unwrap_or_else(|| began.elapsed());
        if let Some(status) = child.try_wait()? {
            return Ok((if status.success() { Ending::Passed } else { Ending::Failed }, cpu_time));
        }

        let is_hung = began.elapsed() > hang_timeout;
        if may_kill && (is_hung || Instant::now() >= deadline) {
            child.kill()?;
            child.wait()?;
            return Ok((if is_hung { Ending::Hung } else { Ending::OutOfTime }, cpu_time));
        }
    }
}

/// The user and system time of a process and of its ended children: fields 14 to 17 of proc_pid_stat(5).
fn cpu_time(child: &Child) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", child.id())).ok()?;
    let (_, after_name) = stat.rsplit_once(") ")?;
    after_name.split(' ').skip(11).take(4).map(|ticks| Some(CLOCK_TICK * ticks.parse().ok()?)).sum()
}
