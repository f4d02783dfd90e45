//! The inputs of a translation, and the settings that it has not handled yet.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use loggos_protocol::address;
use loggos_trust::client::properties::Entry;

use crate::finding::{Finding, Origin, Outcome, Rejection, Translation};

/// The options that a translation sets or depends on.
pub const OPTIONS: &[&str] = &[
    "advertise",
    "broker-id",
    "bulk-listen",
    "cluster-id",
    "connections-per-address",
    "coordinator",
    "coordinator-config",
    "coordinator-listen",
    "data-dir",
    "enforce-quota",
    "join",
    "jute-maxbuffer",
    "listen",
    "log-dirs",
    "peer-listen",
    "rack",
    "read-only-mode",
    "reconfig-enabled",
    "replication-advertise",
    "secure",
    "servers",
    "session-max-ms",
    "session-min-ms",
    "session-timeout-ms",
    "super-digest",
    "tier",
    "unused-check-ms",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Kafka,
    ZooKeeper,
}

/// A parsed `server.properties` or `zoo.cfg`.
pub struct File {
    pub(crate) path: PathBuf,
    pub(crate) dialect: Dialect,
    pub(crate) entries: Vec<Entry>,
}

/// The command that is given the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Serve,
    Coordinator,
    /// The one that the settings are meant for.
    Either,
}

/// What Loggos' own flags, variables and TOML file say. It takes precedence.
#[derive(Default)]
pub struct Given {
    /// The values of the [`OPTIONS`] that are neither empty nor false.
    pub options: BTreeMap<&'static str, String>,
    /// The pairs of `--set`.
    pub configs: BTreeMap<String, String>,
}

/// The files and host names that settings refer to.
pub trait Machine {
    /// # Errors
    /// The file can't be read.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    fn resolve(&self, host: &str) -> Option<IpAddr>;
    /// Whether the server's registry was beyond loopback at its last start. `data_dir` is the translated one.
    fn has_exposed_registry(&self, data_dir: Option<&Path>) -> bool;
}

pub struct Input<'a> {
    pub role: Role,
    pub file: Option<&'a File>,
    /// The whole environment.
    pub variables: &'a BTreeMap<String, String>,
    pub given: &'a Given,
    pub machine: &'a dyn Machine,
}

#[derive(Clone)]
pub(crate) struct Setting {
    pub origin: Origin,
    pub value: String,
}

impl Setting {
    pub fn of_variable(name: &str, value: &str) -> Self {
        Self { origin: Origin::Variable(name.to_owned()), value: value.trim().to_owned() }
    }

    pub fn of_entry(path: &Path, entry: &Entry) -> Self {
        let file = path.display().to_string();
        let key = entry.key.clone();
        Self { origin: Origin::Line { file, line: entry.line, key }, value: entry.value.expose().to_owned() }
    }

    /// The items of a value with commas.
    pub fn items(&self) -> impl Iterator<Item = &str> {
        self.value.split(',').map(str::trim).filter(|item| !item.is_empty())
    }

    pub fn is_false(&self) -> bool {
        ["false", "no", "0"].contains(&self.value.to_ascii_lowercase().as_str())
    }
}

pub(crate) struct Translator<'a> {
    pub input: &'a Input<'a>,
    /// Each step takes the keys that it translates.
    pub settings: BTreeMap<String, Setting>,
    pub translation: &'a mut Translation,
}

impl<'a> Translator<'a> {
    pub fn new(input: &'a Input<'a>, translation: &'a mut Translation) -> Self {
        Self { input, settings: BTreeMap::new(), translation }
    }

    /// Adds a setting, which replaces an earlier one.
    pub fn add(&mut self, key: &str, setting: Setting) {
        let why = format!("replaced by {}", setting.origin.location());
        if let Some(earlier) = self.settings.insert(key.to_owned(), setting) {
            self.no_effect(&earlier.origin, why);
        }
    }

    /// Removes a setting. An empty one counts as unset.
    pub fn take(&mut self, key: &str) -> Option<Setting> {
        let setting = self.settings.remove(key)?;
        if setting.value.is_empty() {
            self.no_effect(&setting.origin, "it is empty");
            return None;
        }
        Some(setting)
    }

    /// The first of several keys that mean the same.
    pub fn take_first(&mut self, keys: &[&str]) -> Option<Setting> {
        let mut found = keys.iter().filter_map(|key| self.take(key)).collect::<Vec<_>>().into_iter();
        let first = found.next()?;
        for other in found {
            self.no_effect(&other.origin, format!("replaced by {}", first.origin.location()));
        }
        Some(first)
    }

    pub fn given(&self, flag: &str) -> Option<&'a str> {
        assert!(OPTIONS.contains(&flag), "--{flag} is missing in OPTIONS");
        let input: &'a Input<'a> = self.input;
        input.given.options.get(flag).map(String::as_str)
    }

    pub fn option(&mut self, origin: &Origin, flag: &'static str, value: impl ToString) {
        let value = value.to_string();
        match self.given(flag).or(self.translation.option(flag).map(|(_, earlier)| earlier)) {
            None => self.push(origin, Outcome::Option(flag, value)),
            // After an import, the data directory is meant to differ.
            Some(own) if own == value || flag == "data-dir" => {
                self.no_effect(origin, format!("--{flag} is given"))
            }
            Some(_) => self.warn(origin, format!("--{flag} is given, and takes precedence")),
        }
    }

    pub fn config(&mut self, origin: &Origin, key: &str, value: impl ToString) {
        let input = self.input;
        let value = value.to_string();
        match input.given.configs.get(key) {
            None => self.push(origin, Outcome::Config(key.to_owned(), value)),
            Some(own) if *own == value => self.no_effect(origin, format!("--set {key} is given")),
            Some(_) => self.warn(origin, format!("--set {key} is given, and takes precedence")),
        }
    }

    pub fn no_effect(&mut self, origin: &Origin, why: impl ToString) {
        self.push(origin, Outcome::NoEffect(why.to_string()));
    }

    pub fn warn(&mut self, origin: &Origin, text: impl ToString) {
        self.push(origin, Outcome::Warning(text.to_string()));
    }

    pub fn reject(&mut self, origin: &Origin, text: impl ToString) {
        self.push(origin, Outcome::Error(Rejection::Other(text.to_string())));
    }

    pub fn push(&mut self, origin: &Origin, outcome: Outcome) {
        self.translation.findings.push(Finding { origin: origin.clone(), outcome });
    }

    /// A setting's value as a number from `min` on. Anything else is reported.
    pub fn number(&mut self, setting: &Setting, min: i32) -> Option<i32> {
        let number = setting.value.parse().ok().filter(|number| *number >= min);
        if number.is_none() {
            let found = &setting.value;
            self.reject(&setting.origin, format!("expected a whole number from {min} on, found '{found}'"));
        }
        number
    }

    /// The address to listen on; an empty host means all. A host without an address is reported.
    pub fn listen_address(&mut self, origin: &Origin, host: &str, port: u16) -> Option<SocketAddr> {
        let ip = match address::without_brackets(host) {
            "" | "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            host => host.parse().ok().or_else(|| self.input.machine.resolve(host)),
        };
        if ip.is_none() {
            self.push(origin, Outcome::Error(Rejection::Unresolved(host.to_owned())));
        }
        Some(SocketAddr::new(ip?, port))
    }

    /// The JVM's options in a variable, with those of the files that it names.
    pub fn jvm_options(&mut self, variable: &str) -> String {
        let variables = self.input.variables;
        let mut options = Vec::new();
        for word in variables.get(variable).into_iter().flat_map(|text| text.split_whitespace()) {
            let file = word.strip_prefix('@').or(word.strip_prefix("-XX:VMOptionsFile="));
            match file.map(|file| self.read(file.as_ref())) {
                None => options.push(word.to_owned()),
                Some(Ok(text)) => {
                    options.extend(text.lines().filter_map(|line| line.split('#').next()).map(str::to_owned));
                }
                Some(Err(error)) => {
                    let origin = Origin::Variable(variable.to_owned());
                    let problem = format!("can't read {word}: {error}");
                    if error.kind() == io::ErrorKind::InvalidData {
                        // The JVM would apply the file's options, which may be about security.
                        self.reject(&origin, problem);
                    } else {
                        self.warn(&origin, problem);
                    }
                }
            }
        }
        options.join(" ")
    }

    /// The text of a file that a setting names. Bytes that are no text give the kind `InvalidData`.
    pub fn read(&self, path: &Path) -> io::Result<String> {
        let bytes = self.input.machine.read(path)?;
        loggos_trust::text::decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

/// Splits `HOST:PORT`; the host may be empty.
pub(crate) fn host_and_port(address: &str) -> Option<(&str, u16)> {
    address::split(address.trim())
}

/// The `-Dname=value` among a JVM's options.
pub(crate) fn system_properties(options: &str) -> impl Iterator<Item = (&str, &str)> {
    const QUOTES: [char; 2] = ['"', '\''];
    options.split_whitespace().filter_map(|word| {
        let is_start = |at: &usize| *at == 0 || word[..*at].ends_with(['"', '\'', '=']);
        let property = &word[word.match_indices("-D").map(|(at, _)| at).find(is_start)? + 2..];
        let (name, value) = property.split_once('=').unwrap_or((property, "true"));
        Some((name.trim_matches(QUOTES), value.trim_start_matches(QUOTES).split(QUOTES).next()?))
    })
}

/// Whether Kubernetes or a container link has set this variable, for a service whose name begins alike.
pub fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let is_transport = |word: &str| ["TCP", "UDP", "SCTP"].contains(&word.to_ascii_uppercase().as_str());

    name.ends_with("_PORT") && value.split_once("://").is_some_and(|(scheme, _)| is_transport(scheme))
        || name.ends_with("_NAME") && value.starts_with('/')
        || words.get(1) == Some(&"ENV")
        || words.windows(2).any(|pair| matches!(pair, ["SERVICE", "HOST" | "PORT"]))
        || words
            .windows(3)
            .any(|all| all[0] == "PORT" && all[1].parse::<u16>().is_ok() && is_transport(all[2]))
}
