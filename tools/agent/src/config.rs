//! The agent's TOML file: each key with its default and unit.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use loggos_client::{ClusterConfig, ProducerConfig};
use loggos_protocol::batch::Compression;
use loggos_protocol::ids::TopicName;
use loggos_runtime::config_file;
use loggos_runtime::terminal::regex_error;
use serde::{Deserialize, Deserializer, de};

use crate::headers::{self, HeaderError};
use crate::journal_selection::{self, Priority};
use crate::listener::{self, Format, ListenError};
use crate::text::{self, Encoding, LongLines};

/// The delivery timeout: in effect, the agent never gives up on a record.
const FOREVER: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The fastest level of gzip. Its default one would take several times the agent's other work.
const GZIP_LEVEL: i32 = 1;
/// How long handing a record to the producer may block the send loop.
const MAX_BLOCK: Duration = Duration::from_secs(1);
/// The space in a request beside the record's text: headers, key and batch header.
const RECORD_OVERHEAD: usize = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(
        "nothing to ship: name files, or a --config with [[files]], [stdin], [[lines]], [[syslog]], \
         [[journal]] or [metrics]"
    )]
    NoInput,
    #[error("the input {0} works only on Linux; remove it from the config file")]
    NeedsLinux(&'static str),
    #[error("expected a regular expression: {}", regex_error(.0))]
    Regex(#[source] regex::Error),
    #[error("expected a regular expression, found an empty text")]
    EmptyRegex,
    #[error(
        "the pattern holds a backspace (U+0008), which \\b stands for in double quotes; put the pattern in \
         single quotes, or write \\x08 for a backspace"
    )]
    Backspace,
    #[error(transparent)]
    Header(HeaderError),
    #[error("expected the name of a unit, found an empty text")]
    EmptyUnit,
    #[error("'{0}' is not a shell pattern: {1}")]
    Pattern(String, #[source] glob::PatternError),
    #[error(transparent)]
    Listen(ListenError),
    #[error("'{0}' is not a topic's name: 1 to 249 of a-z A-Z 0-9 . _ -")]
    Topic(String),
    #[error("expected a number from {min} to {max}, found {value}")]
    OutOfRange { min: u64, max: u64, value: u64 },
    #[error("expected none, gzip, snappy, lz4 or zstd, found {0:?}")]
    Compression(String),
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Bootstrap brokers; when empty, those of the client config or 127.0.0.1:9092.
    #[serde(deserialize_with = "config_file::addresses")]
    pub bootstrap: String,
    /// A properties file with addresses, TLS and login.
    pub client_config: Option<PathBuf>,
    /// The topic of every input that names none.
    pub topic: String,
    /// Where positions and the spool are kept; created if absent.
    pub state_dir: PathBuf,
    /// Where /status, /metrics and /healthz are served; port 0 takes a free one.
    #[serde(deserialize_with = "config_file::listen_address")]
    pub http_listen: SocketAddr,
    /// The value of the `host` header; the machine's name when empty.
    pub host: String,
    /// Fixed headers of all inputs' records.
    pub headers: headers::Table,
    /// none, gzip, snappy, lz4 or zstd. Only gzip is read by every client without a further package.
    pub compression: String,
    /// With `--once`, how long failed deliveries are retried, in milliseconds.
    pub once_retry_ms: u64,
    /// How long a batch waits to be filled, in milliseconds.
    pub linger_ms: u64,
    /// Size at which a batch is full.
    pub batch_bytes: usize,
    /// The limit on each topic's unacknowledged bytes.
    pub window_bytes: usize,
    /// The longest record value; longer text is split.
    pub max_record_bytes: usize,
    /// The limit on records per second; 0 is no limit.
    pub rate_limit: u64,
    /// How often files are polled, in milliseconds.
    pub poll_ms: u64,
    /// How often positions are saved, in milliseconds.
    pub commit_ms: u64,
    /// How long a rotated file is still watched after its last line, in milliseconds.
    pub rotated_wait_ms: u64,
    /// The buffer on disk for broker outages.
    pub spool: Spool,
    /// Files to follow.
    pub files: Vec<Files>,
    /// Lines of the agent's own stdin.
    pub stdin: Option<Stdin>,
    /// Sockets that take lines.
    pub lines: Vec<Listener>,
    /// Sockets that take syslog messages.
    pub syslog: Vec<Listener>,
    /// systemd's journal.
    pub journal: Vec<Journal>,
    /// This machine's metrics.
    pub metrics: Option<Metrics>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            bootstrap: String::new(),
            client_config: None,
            topic: "logs".to_owned(),
            state_dir: "./loggos-agent".into(),
            http_listen: SocketAddr::from(([127, 0, 0, 1], 9645)),
            host: String::new(),
            headers: headers::Table::new(),
            compression: "gzip".to_owned(),
            once_retry_ms: 15_000,
            linger_ms: 100,
            batch_bytes: 64 * 1024,
            window_bytes: 1024 * 1024,
            max_record_bytes: 512 * 1024,
            rate_limit: 0,
            poll_ms: 250,
            commit_ms: 1_000,
            rotated_wait_ms: 10_000,
            spool: Spool::default(),
            files: Vec::new(),
            stdin: None,
            lines: Vec::new(),
            syslog: Vec::new(),
            journal: Vec::new(),
            metrics: None,
        }
    }
}

/// The buffer on disk for broker outages.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Spool {
    /// The size limit of all topics' spools together.
    pub max_bytes: u64,
    /// The policy at that limit.
    pub when_full: WhenFull,
    /// Lines of files that have waited this long go to the spool, and brokers that acknowledge nothing for
    /// this long count as unavailable, in milliseconds.
    pub after_ms: u64,
}

impl Default for Spool {
    fn default() -> Self {
        Self { max_bytes: 256 * 1024 * 1024, when_full: WhenFull::Block, after_ms: 5_000 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WhenFull {
    /// Inputs wait: files are read no further, and senders on sockets block.
    Block,
    /// The oldest records are dropped and counted.
    DropOldest,
}

/// A record's key, which decides its partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Key {
    /// No key is configured. The key is the path, but host and path together decide the partition, since the
    /// machines of a fleet share their paths.
    #[default]
    #[serde(skip)]
    Unset,
    /// The file or other source, so that its records stay in order.
    Path,
    /// The machine.
    Host,
    /// No key: round robin.
    None,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Files {
    /// Shell patterns: `/var/log/*.log`, `/srv/**/app.log`. Compressed files are never followed by name.
    pub paths: Vec<String>,
    /// Patterns of what is left out.
    #[serde(default)]
    pub exclude: Vec<String>,
    /// Directories where rotation moves files to, if not beside them.
    #[serde(default)]
    pub rotated_to: Vec<PathBuf>,
    pub topic: Option<String>,
    #[serde(default)]
    pub key: Key,
    /// Fixed headers, beside those of the agent.
    #[serde(default)]
    pub headers: headers::Table,
    /// Regular expressions; a record that matches one is not shipped.
    #[serde(default)]
    pub drop: Vec<String>,
    /// Regular expressions whose matches are replaced by asterisks.
    #[serde(default)]
    pub mask: Vec<String>,
    /// A regular expression that matches the first line of each record.
    pub multiline: Option<String>,
    /// How long a record of several lines waits for one more, in milliseconds.
    #[serde(default = "one_second")]
    pub multiline_wait_ms: u64,
    /// Where reading begins in the files that exist when a pattern is first used.
    #[serde(default)]
    pub from: From,
    /// A new file that was last written longer ago is read from its end, in milliseconds; 0 is no limit.
    #[serde(default)]
    pub ignore_older_ms: u64,
    #[serde(default)]
    pub encoding: Encoding,
    /// The container format around each line.
    #[serde(default)]
    pub format: text::Format,
    /// The policy for a line longer than `max-record-bytes`.
    #[serde(default)]
    pub long_lines: LongLines,
    /// How long a last line waits for its newline, in milliseconds; 0 waits until the file is finished.
    /// Its default depends on `mask`.
    pub newline_wait_ms: Option<u64>,
}

impl Files {
    pub fn with_paths(paths: Vec<String>) -> Self {
        serde_json::from_value(serde_json::json!({ "paths": paths })).expect("all other keys have defaults")
    }

    /// How long a last line waits for its newline; without a time, until the file is finished.
    pub fn newline_wait(&self) -> Option<Duration> {
        match self.newline_wait_ms {
            Some(0) => None,
            Some(ms) => Some(Duration::from_millis(ms)),
            // A buffered writer can pause within a secret, and no mask matches the half that it has written.
            None if !self.mask.is_empty() => None,
            None => Some(text::NEWLINE_WAIT),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum From {
    #[default]
    Beginning,
    End,
}

/// The agent's own stdin.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Stdin {
    pub topic: Option<String>,
    #[serde(default)]
    pub key: Key,
    /// Fixed headers, beside those of the agent.
    #[serde(default)]
    pub headers: headers::Table,
    /// Regular expressions; a record that matches one is not shipped.
    #[serde(default)]
    pub drop: Vec<String>,
    /// Regular expressions whose matches are replaced by asterisks.
    #[serde(default)]
    pub mask: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Listener {
    /// `tcp:ADDR:PORT`, `unix:PATH`, and for syslog `udp:ADDR:PORT` and `unixgram:PATH`.
    pub listen: String,
    /// The permissions of a socket file.
    #[serde(default = "world_writable", deserialize_with = "octal_mode")]
    pub mode: u32,
    pub topic: Option<String>,
    #[serde(default)]
    pub key: Key,
    /// Fixed headers, beside those of the agent.
    #[serde(default)]
    pub headers: headers::Table,
    /// Regular expressions; a record that matches one is not shipped.
    #[serde(default)]
    pub drop: Vec<String>,
    /// Regular expressions whose matches are replaced by asterisks.
    #[serde(default)]
    pub mask: Vec<String>,
}

/// systemd's journal, read with `journalctl`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Journal {
    /// Journal files; the machine's own journal when there are none and no directory.
    #[serde(default)]
    pub files: Vec<PathBuf>,
    /// A directory of journal files.
    pub directory: Option<PathBuf>,
    /// Only the entries of these units, as names or shell patterns; all when empty.
    #[serde(default)]
    pub units: Vec<String>,
    /// Only the entries of this priority and the more urgent ones.
    pub priority: Option<Priority>,
    pub topic: Option<String>,
    /// The partitioning key; `path` is the unit.
    #[serde(default)]
    pub key: Key,
    /// Fixed headers, beside those of the agent.
    #[serde(default)]
    pub headers: headers::Table,
    /// Regular expressions; a record that matches one is not shipped.
    #[serde(default)]
    pub drop: Vec<String>,
    /// Regular expressions whose matches are replaced by asterisks.
    #[serde(default)]
    pub mask: Vec<String>,
}

impl Journal {
    /// The key of its saved cursor, which must stay the same across releases. A cursor says nothing about
    /// other files, about what another topic has received, or about the entries that another selection has
    /// left out, so all are part of the key.
    pub fn cursor_key(&self) -> String {
        let mut files = Vec::from_iter(self.files.iter().map(|file| file.to_string_lossy()));
        files.sort();
        let directory = self.directory.as_ref().map(|directory| directory.to_string_lossy());
        if self.units.is_empty() && self.priority.is_none() {
            return serde_json::json!([files, directory, self.topic]).to_string();
        }

        let units =
            BTreeSet::from_iter(self.units.iter().map(String::as_str).map(journal_selection::full_name));
        serde_json::json!([files, directory, self.topic, units, self.priority]).to_string()
    }
}

/// This machine's metrics.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Metrics {
    /// How often, in milliseconds.
    #[serde(default = "ten_seconds")]
    pub interval_ms: u64,
    pub topic: Option<String>,
    #[serde(default = "by_host")]
    pub key: Key,
    /// Fixed headers, beside those of the agent.
    #[serde(default)]
    pub headers: headers::Table,
}

const fn world_writable() -> u32 {
    0o666
}

/// Permissions are octal however they are typed: `"0660"`, `660` or `0o660`.
fn octal_mode<'de, D: Deserializer<'de>>(value: D) -> Result<u32, D::Error> {
    let text = String::deserialize(value)?;
    let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| {
        de::Error::custom(format!("expected octal permissions, as in \"0660\", found {text:?}"))
    })
}

const fn by_host() -> Key {
    Key::Host
}

const fn one_second() -> u64 {
    1_000
}

const fn ten_seconds() -> u64 {
    10_000
}

fn check_regex(pattern: &str) -> Result<(), ConfigError> {
    // Such a pattern is valid, but was meant to have a word boundary, and would never match.
    if pattern.contains('\u{8}') {
        return Err(ConfigError::Backspace);
    }
    regex::bytes::Regex::new(pattern).map(drop).map_err(ConfigError::Regex)
}

/// Checks the `drop` and `mask` patterns of a section such as `files.0`. The error comes with its key.
fn check_filter(section: &str, drop: &[String], mask: &[String]) -> Result<(), (String, ConfigError)> {
    for (name, patterns) in [("drop", drop), ("mask", mask)] {
        let key = || format!("{section}.{name}");
        for pattern in patterns {
            // An empty pattern, as from a template's unset variable, would drop every line or mask nothing.
            if pattern.is_empty() {
                return Err((key(), ConfigError::EmptyRegex));
            }
            check_regex(pattern).map_err(|error| (key(), error))?;
        }
    }
    Ok(())
}

impl Config {
    pub fn read(file: &Path) -> Result<Self, config_file::ReadError> {
        config_file::read(file, |root| {
            let config = Self::deserialize(root)?;
            config.check_values().map_err(|(key, error)| root.find(&key).error(error))?;
            Ok(config)
        })
    }

    /// Rejects an invalid configuration before anything is opened.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let no_input = self.files.is_empty()
            && self.stdin.is_none()
            && self.lines.is_empty()
            && self.syslog.is_empty()
            && self.journal.is_empty()
            && self.metrics.is_none();
        if no_input {
            return Err(ConfigError::NoInput);
        }

        if !loggos_platform::IS_LINUX {
            if !self.journal.is_empty() {
                return Err(ConfigError::NeedsLinux("[[journal]]"));
            }
            if self.metrics.is_some() {
                return Err(ConfigError::NeedsLinux("[metrics]"));
            }
        }

        self.check_values().map_err(|(_, error)| error)
    }

    /// Checks each input's values. The error comes with a key such as `files.0.topic`.
    fn check_inputs(&self) -> Result<(), (String, ConfigError)> {
        let mut topics = vec![
            ("topic".to_owned(), Some(&self.topic)),
            ("stdin.0.topic".to_owned(), self.stdin.as_ref().and_then(|input| input.topic.as_ref())),
            ("metrics.0.topic".to_owned(), self.metrics.as_ref().and_then(|input| input.topic.as_ref())),
        ];

        if let Some(input) = &self.stdin {
            check_filter("stdin.0", &input.drop, &input.mask)?;
        }

        for (index, input) in self.files.iter().enumerate() {
            let key = |name: &str| format!("files.{index}.{name}");
            check_filter(&format!("files.{index}"), &input.drop, &input.mask)?;
            topics.push((key("topic"), input.topic.as_ref()));
            if let Some(Err(error)) = input.multiline.as_deref().map(check_regex) {
                return Err((key("multiline"), error));
            }
            for (name, patterns) in [("paths", &input.paths), ("exclude", &input.exclude)] {
                for pattern in patterns {
                    glob::Pattern::new(pattern)
                        .map_err(|error| (key(name), ConfigError::Pattern(pattern.clone(), error)))?;
                }
            }
        }

        for (name, inputs, format) in
            [("lines", &self.lines, Format::Lines), ("syslog", &self.syslog, Format::Syslog)]
        {
            for (index, input) in inputs.iter().enumerate() {
                topics.push((format!("{name}.{index}.topic"), input.topic.as_ref()));
                check_filter(&format!("{name}.{index}"), &input.drop, &input.mask)?;
                listener::parse(&input.listen, format)
                    .map_err(|error| (format!("{name}.{index}.listen"), ConfigError::Listen(error)))?;
            }
        }
        for (index, input) in self.journal.iter().enumerate() {
            topics.push((format!("journal.{index}.topic"), input.topic.as_ref()));
            check_filter(&format!("journal.{index}"), &input.drop, &input.mask)?;
            for unit in &input.units {
                let key = format!("journal.{index}.units");
                if unit.is_empty() {
                    return Err((key, ConfigError::EmptyUnit));
                }
                glob::Pattern::new(unit).map_err(|error| (key, ConfigError::Pattern(unit.clone(), error)))?;
            }
        }

        for (key, topic) in topics {
            if let Some(wrong) = topic.filter(|name| !TopicName::is_valid(name)) {
                return Err((key, ConfigError::Topic(wrong.clone())));
            }
        }
        Ok(())
    }

    /// Checks the fixed headers of the agent and of each input. The error comes with its key.
    fn check_headers(&self) -> Result<(), (String, ConfigError)> {
        let sections: [(&str, Vec<&headers::Table>); 6] = [
            ("files", self.files.iter().map(|input| &input.headers).collect()),
            ("stdin", self.stdin.iter().map(|input| &input.headers).collect()),
            ("lines", self.lines.iter().map(|input| &input.headers).collect()),
            ("syslog", self.syslog.iter().map(|input| &input.headers).collect()),
            ("journal", self.journal.iter().map(|input| &input.headers).collect()),
            ("metrics", self.metrics.iter().map(|input| &input.headers).collect()),
        ];

        headers::check(&self.headers).map_err(|error| ("headers".to_owned(), ConfigError::Header(error)))?;
        for (section, tables) in sections {
            for (index, table) in tables.into_iter().enumerate() {
                headers::check(table)
                    .map_err(|error| (format!("{section}.{index}.headers"), ConfigError::Header(error)))?;
            }
        }
        Ok(())
    }

    /// Checks every value. The error comes with its key.
    fn check_values(&self) -> Result<(), (String, ConfigError)> {
        self.compression().map_err(|error| ("compression".to_owned(), error))?;
        self.check_inputs()?;
        self.check_headers()?;

        let ranges = [
            ("linger-ms", self.linger_ms, 0, 60_000),
            ("batch-bytes", self.batch_bytes as u64, 1_024, 16 << 20),
            ("window-bytes", self.window_bytes as u64, 64 * 1_024, 1 << 30),
            ("max-record-bytes", self.max_record_bytes as u64, 64, 16 << 20),
            ("poll-ms", self.poll_ms, 10, 60_000),
            ("commit-ms", self.commit_ms, 10, 60_000),
            ("spool.max-bytes", self.spool.max_bytes, 1 << 20, 1 << 50),
            ("spool.after-ms", self.spool.after_ms, 0, 3_600_000),
        ];
        for (name, value, min, max) in ranges {
            if value < min || value > max {
                return Err((name.to_owned(), ConfigError::OutOfRange { min, max, value }));
            }
        }
        Ok(())
    }

    pub fn topic_of(&self, own: Option<&String>) -> TopicName {
        TopicName::new(own.unwrap_or(&self.topic).as_str())
    }

    /// The topics of all inputs.
    pub fn topics(&self) -> BTreeSet<TopicName> {
        let files = self.files.iter().map(|input| &input.topic);
        let stdin = self.stdin.iter().map(|input| &input.topic);
        let sockets = self.lines.iter().chain(&self.syslog).map(|input| &input.topic);
        let journals = self.journal.iter().map(|input| &input.topic);
        let metrics = self.metrics.iter().map(|input| &input.topic);

        let all = files.chain(stdin).chain(sockets).chain(journals).chain(metrics);
        all.map(|topic| self.topic_of(topic.as_ref())).collect()
    }

    fn compression(&self) -> Result<Compression, ConfigError> {
        Compression::from_name(&self.compression.to_ascii_lowercase())
            .ok_or_else(|| ConfigError::Compression(self.compression.clone()))
    }

    /// The producer's settings: ordered, idempotent, and retried forever.
    pub fn producer(&self) -> Result<ProducerConfig, ConfigError> {
        let cluster = ClusterConfig {
            client_id: "loggos-agent".to_owned(),
            auto_create_topics: true,
            ..ClusterConfig::new(&self.bootstrap)
        };
        let compression = self.compression()?;
        Ok(ProducerConfig {
            cluster,
            compression,
            level: (compression == Compression::Gzip).then_some(GZIP_LEVEL),
            linger: Duration::from_millis(self.linger_ms),
            batch_bytes: self.batch_bytes,
            max_request_bytes: (self.max_record_bytes + RECORD_OVERHEAD).max(1024 * 1024),
            // Each topic's window bounds the buffer. A common limit would let refused topics use it up.
            buffer_bytes: usize::MAX,
            max_block: MAX_BLOCK,
            delivery_timeout: FOREVER,
            ..ProducerConfig::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_and_an_unknown_key_rejected() {
        let text = "topic = 'app'\n[[files]]\npaths = ['/var/log/*.log']\nmultiline = '^\\d'\n\
                    [spool]\nwhen-full = 'drop-oldest'\n[[syslog]]\nlisten = 'udp:127.0.0.1:5514'\n[metrics]\n";
        let config: Config = toml::from_str(text).expect("a configuration");
        config.check_values().expect("valid");
        assert_eq!(config.spool.when_full, WhenFull::DropOldest);
        assert_eq!(config.metrics.expect("there").interval_ms, 10_000);
        assert!(toml::from_str::<Config>("topik = 'x'").is_err());
        assert!(Config::default().validate().is_err(), "no input");
    }

    #[test]
    fn a_bad_pattern_or_header_is_rejected_with_its_key() {
        for (text, key) in [
            ("[[files]]\npaths = ['a']\ndrop = ['a', '(']", "files.0.drop"),
            ("[stdin]\ndrop = ['']", "stdin.0.drop"),
            ("[[syslog]]\nlisten = 'unix:a'\nmask = ['[']", "syslog.0.mask"),
            ("[[journal]]\nmask = ['']", "journal.0.mask"),
            ("[stdin]\nmask = [\"\\b[0-9]\"]", "stdin.0.mask"),
            ("[[files]]\npaths = ['a']\nmultiline = \"^a\\b\"", "files.0.multiline"),
            ("[[journal]]\nunits = ['']", "journal.0.units"),
            ("[headers]\nhost = 'a'", "headers"),
            ("[[journal]]\n[[journal]]\nheaders = { file-id = 'a' }", "journal.1.headers"),
            ("[metrics]\nheaders = { '' = 'a' }", "metrics.0.headers"),
        ] {
            let config: Config = toml::from_str(text).expect("a configuration");
            assert_eq!(config.check_values().expect_err("invalid").0, key);
        }
    }

    #[test]
    fn by_default_only_an_input_without_a_mask_sends_half_a_line() {
        let wait = |keys: &str| {
            let input: Files = toml::from_str(&format!("paths = []\n{keys}")).expect("a section");
            input.newline_wait().map(|wait| wait.as_millis())
        };
        assert_eq!(wait("drop = ['a']"), Some(5_000));
        assert_eq!(wait("newline-wait-ms = 0"), None);
        assert_eq!(wait("mask = ['a']"), None);
        assert_eq!(wait("mask = ['a']\nnewline-wait-ms = 7"), Some(7));
    }

    #[test]
    fn a_selection_joins_the_key_of_the_cursor_only_if_it_is_set() {
        let key = |text: &str| toml::from_str::<Journal>(text).expect("a section").cursor_key();
        assert_eq!(key("units = []\nheaders = { a = 'b' }"), "[[],null,null]");
        assert_eq!(key("units = ['b', 'a']"), key("units = ['a.service', 'b']"));
        assert_eq!(key("priority = 'err'"), "[[],null,null,[],3]");
    }

    #[test]
    fn the_journal_and_host_metrics_are_refused_without_linux() {
        for input in ["[[journal]]", "[metrics]"] {
            let config: Config = toml::from_str(input).expect("a configuration");
            match config.validate() {
                Ok(()) => assert!(loggos_platform::machine::statistics().is_some()),
                Err(error) => {
                    assert!(matches!(error, ConfigError::NeedsLinux(name) if name == input), "{error}");
                    assert!(loggos_platform::machine::statistics().is_none());
                }
            }
        }
    }
}
