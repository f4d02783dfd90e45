//! The `[[files]]` sections, compiled. A log keeps the input that found it, wherever its files move later.
//! Pure.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::TopicName;
use regex::bytes::Regex;

use crate::config::{Config, Files, From as Begin, Key};
use crate::error::AgentError;
use crate::pattern::{Pattern, normalize};
use crate::text::{Encoding, Rules};

/// One `[[files]]` section.
#[derive(Debug)]
pub struct Input {
    pub patterns: Vec<Pattern>,
    exclude: Vec<Pattern>,
    /// Other directories that hold rotated files.
    pub rotated_to: Vec<String>,
    pub topic: TopicName,
    pub key: Key,
    /// Whether files that exist at the very first start are read from their end.
    pub from_end: bool,
    /// A new file that was last written longer ago is read from its end.
    pub ignore_older: Option<Duration>,
    pub encoding: Encoding,
    pub rules: Rules,
}

/// The result of matching a path against the inputs.
#[derive(Debug)]
pub enum Selection {
    /// This is the first input that matches it and doesn't exclude it.
    By(Arc<Input>),
    /// Every input that matches it excludes it.
    Excluded,
    Unmatched,
}

impl Selection {
    pub fn input(self) -> Option<Arc<Input>> {
        match self {
            Self::By(input) => Some(input),
            Self::Excluded | Self::Unmatched => None,
        }
    }
}

pub fn compile(config: &Config) -> Result<Vec<Arc<Input>>, AgentError> {
    config.files.iter().map(|files| Input::new(config, files).map(Arc::new)).collect()
}

pub fn select(inputs: &[Arc<Input>], path: &str) -> Selection {
    let any = |patterns: &[Pattern]| patterns.iter().any(|pattern| pattern.matches(path));
    let mut selection = Selection::Unmatched;
    for input in inputs.iter().filter(|input| any(&input.patterns)) {
        if !any(&input.exclude) {
            return Selection::By(Arc::clone(input));
        }
        selection = Selection::Excluded;
    }
    selection
}

impl Input {
    fn new(config: &Config, files: &Files) -> Result<Self, AgentError> {
        let unless_zero = |ms| (ms > 0).then(|| Duration::from_millis(ms));
        let multiline = files.multiline.as_deref().map(Regex::new).transpose();
        Ok(Self {
            patterns: files.paths.iter().map(|text| Pattern::new(text)).collect::<Result<_, _>>()?,
            exclude: files.exclude.iter().map(|text| Pattern::exclusion(text)).collect::<Result<_, _>>()?,
            rotated_to: files.rotated_to.iter().map(|path| normalize(&path.to_string_lossy())).collect(),
            topic: config.topic_of(files.topic.as_ref()),
            key: files.key,
            from_end: files.from == Begin::End,
            ignore_older: unless_zero(files.ignore_older_ms),
            encoding: files.encoding,
            rules: Rules {
                format: files.format,
                multiline: multiline.map_err(AgentError::Multiline)?,
                multiline_wait: Duration::from_millis(files.multiline_wait_ms),
                newline_wait: unless_zero(files.newline_wait_ms),
                limit: config.max_record_bytes,
                long_lines: files.long_lines,
            },
        })
    }
}
