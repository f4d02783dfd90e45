//! The variables of `make soak` and `make chaos`, which `make` passes in the environment.

use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use crate::catalog::{self, Entry};

const DEFAULT_MINUTES: f64 = 20.0;
const DEFAULT_PROFILE: &str = "soak";
const RELEASED_BINARY_VARIABLE: &str = "LOGGOS_RELEASED_BINARY";

pub struct Options {
    /// `soak` or `chaos`.
    pub target: String,
    pub entries: Vec<&'static Entry>,
    /// It begins after the build.
    pub budget: Duration,
    pub jobs: usize,
    pub profile: String,
    /// The seed to replay, in the only entry.
    pub seed: Option<u64>,
    /// The release on which the simulated servers may begin.
    released_binary: Option<String>,
}

impl Options {
    pub fn from_env() -> io::Result<Self> {
        let target = std::env::args().nth(1).unwrap_or_default();
        let (catalog, default_jobs) = match target.as_str() {
            "soak" => (catalog::SOAK, std::thread::available_parallelism()?),
            // One cluster keeps a machine busy, and its sessions expire if it starves.
            "chaos" => (catalog::CHAOS, NonZeroUsize::MIN),
            _ => return Err(io::Error::other("run it as `make soak` or `make chaos`")),
        };

        let entries = match variable::<String>("ONLY")? {
            Some(names) => names.split(',').map(|name| find(catalog, name)).collect::<io::Result<_>>()?,
            None => Vec::from_iter(catalog),
        };
        let seed = variable("SEED")?;
        if seed.is_some() && entries.len() != 1 {
            return Err(io::Error::other("SEED needs one name in ONLY"));
        }

        let minutes = variable("MINUTES")?.unwrap_or(DEFAULT_MINUTES);
        let budget = Duration::try_from_secs_f64(minutes * 60.0).map_err(|_| invalid("MINUTES"))?;
        let jobs = variable("JOBS")?.unwrap_or(default_jobs).get();
        let profile = variable("PROFILE")?.unwrap_or_else(|| DEFAULT_PROFILE.to_owned());

        // Tests run in their packages' directories. A wrong path would pass for a failure of each seed.
        let released_binary = variable::<String>(RELEASED_BINARY_VARIABLE)?;
        if released_binary.as_deref().map(Path::new).is_some_and(|path| path.is_relative() || !path.is_file())
        {
            return Err(io::Error::other(format!(
                "{RELEASED_BINARY_VARIABLE} must be a binary's absolute path"
            )));
        }

        Ok(Self { target, entries, budget, jobs, profile, seed, released_binary })
    }

    pub fn replay_command(&self, entry: &Entry, seed: u64) -> String {
        let mut command = format!("make {} ONLY={} SEED={seed}", self.target, entry.name);
        if self.profile != DEFAULT_PROFILE {
            command += &format!(" PROFILE={}", self.profile);
        }
        // With a release, a seed takes another course.
        if let Some(binary) = self.released_binary.as_ref().filter(|_| entry.has_real_servers()) {
            command += &format!(" {RELEASED_BINARY_VARIABLE}={binary}");
        }
        command
    }
}

fn find(catalog: &'static [Entry], name: &str) -> io::Result<&'static Entry> {
    catalog.iter().find(|entry| entry.name == name).ok_or_else(|| {
        let names: Vec<_> = catalog.iter().map(|entry| entry.name).collect();
        io::Error::other(format!("ONLY has no {name}; choose among {}", names.join(", ")))
    })
}

fn variable<T: FromStr>(name: &str) -> io::Result<Option<T>> {
    match std::env::var(name) {
        Ok(text) if !text.is_empty() => text.parse().map(Some).map_err(|_| invalid(name)),
        _ => Ok(None),
    }
}

fn invalid(name: &str) -> io::Error {
    io::Error::other(format!("{name} must be a positive number"))
}
