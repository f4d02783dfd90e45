//! What SIGHUP does to a server's options: it applies `log`, and names the changes that need a restart.

use std::collections::BTreeMap;

use loggos_runtime::{signals, telemetry};
use serde::Serialize;
use toml::{Table, Value};

use crate::cli::{self, Command, Exit};
use crate::settings;

/// The name of the thread that reloads. After a panic there the old options stay.
pub const THREAD: &str = "reload";
/// As much as the main thread has, on which the command line is parsed first.
const STACK_BYTES: usize = 8 << 20;

/// A server's options by their keys in the file, and its broker configs.
#[derive(Clone)]
pub struct Options(BTreeMap<String, Value>);

impl Options {
    pub fn of(options: &impl Serialize) -> Self {
        // Only a path that is not UTF-8 has no form in TOML.
        let mut all: BTreeMap<_, _> = Table::try_from(options).unwrap_or_default().into_iter().collect();
        let pairs: Vec<String> = all.remove("set").and_then(|set| set.try_into().ok()).unwrap_or_default();
        let configs = settings::parse(&pairs).unwrap_or_default();
        all.extend(configs.into_iter().map(|(key, value)| (key, Value::String(value))));
        Self(all)
    }

    /// The keys that differ, apart from `log`.
    fn changes<'a>(&'a self, new: &'a Self) -> Vec<&'a str> {
        let added = new.0.keys().filter(|key| !self.0.contains_key(*key));
        let keys = self.0.keys().filter(|key| self.0.get(*key) != new.0.get(*key)).chain(added);
        keys.map(String::as_str).filter(|key| *key != "log").collect()
    }

    /// Reloads at each SIGHUP, in a task of the current runtime.
    pub fn follow(self) -> std::io::Result<()> {
        let mut hangups = signals::hangups()?;
        tokio::spawn(async move {
            while hangups.recv().await.is_some() {
                let running = self.clone();
                let (end, ended) = tokio::sync::oneshot::channel();
                // It reads files and resolves names.
                let thread = std::thread::Builder::new().name(THREAD.to_owned()).stack_size(STACK_BYTES);
                if let Err(error) = thread.spawn(move || end.send(running.reload())) {
                    tracing::error!(%error, "can't reload the configuration");
                }
                if let Ok(Some(error)) = ended.await {
                    tracing::error!(error, "can't reload the configuration; keeping the old one");
                }
            }
        });
        Ok(())
    }

    /// Returns the message of an invalid configuration.
    fn reload(&self) -> Option<String> {
        let (new, log) = match cli::parse(std::env::args_os()) {
            Ok(Command::Serve(options)) => (Self::of(&*options), options.common.log),
            Ok(Command::Coordinator(options)) => (Self::of(&*options), options.common.log),
            Ok(_) => unreachable!("the same arguments name the same command"),
            Err(Exit::Usage(error)) => return Some(error.to_string()),
            Err(Exit::Options(error)) => return Some(error.to_string()),
            Err(Exit::Timeout(error)) => return Some(error.to_string()),
            Err(Exit::Rejected(translation)) => return Some(translation.problems().join("; ")),
        };

        if let Err(error) = telemetry::set_filter(&log) {
            return Some(error.to_string());
        }
        tracing::info!(log, "reloaded the configuration");

        let keys = self.changes(&new).join(", ");
        if !keys.is_empty() {
            tracing::warn!(keys, "these changes take effect at the next start");
        }
        None
    }
}
