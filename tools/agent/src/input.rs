//! The `[[files]]` sections, compiled. A log keeps the input that found it, wherever its files move later.
//! Pure.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::TopicName;
use regex::bytes::Regex;
use serde::{Deserialize, Serialize};

use crate::config::{Config, Files, From as Begin, Key};
use crate::error::AgentError;
use crate::filter::Filter;
use crate::headers;
use crate::pattern::{Pattern, PatternError, normalize};
use crate::text::{Encoding, Rules};

/// One `[[files]]` section.
#[derive(Debug)]
pub struct Input {
    pub selector: Selector,
    /// Other directories that hold rotated files.
    pub rotated_to: Vec<String>,
    pub topic: TopicName,
    pub key: Key,
    pub headers: headers::Fixed,
    /// Whether the files that exist when a pattern is first used are read from their end.
    pub from_end: bool,
    /// A new file that was last written longer ago is read from its end.
    pub ignore_older: Option<Duration>,
    pub encoding: Encoding,
    pub rules: Rules,
}

/// The `paths` and `exclude` of an input, as they are saved.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Patterns {
    paths: Vec<String>,
    exclude: Vec<String>,
}

/// Compiled [`Patterns`].
#[derive(Debug)]
pub struct Selector {
    pub patterns: Vec<Pattern>,
    exclude: Vec<Pattern>,
}

impl Patterns {
    pub fn of(files: &Files) -> Self {
        Self { paths: files.paths.clone(), exclude: files.exclude.clone() }
    }

    pub fn compile(&self) -> Result<Selector, PatternError> {
        Ok(Selector {
            patterns: self.paths.iter().map(|text| Pattern::new(text)).collect::<Result<_, _>>()?,
            exclude: self.exclude.iter().map(|text| Pattern::exclusion(text)).collect::<Result<_, _>>()?,
        })
    }
}

impl Selector {
    /// Whether a pattern matches the path, and no exclusion does.
    pub fn selects(&self, path: &str) -> bool {
        self.matches(path) && !self.excludes(path)
    }

    fn matches(&self, path: &str) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(path))
    }

    pub fn excludes(&self, path: &str) -> bool {
        self.exclude.iter().any(|pattern| pattern.matches(path))
    }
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
    let mut selection = Selection::Unmatched;
    for input in inputs.iter().filter(|input| input.selector.matches(path)) {
        if !input.selector.excludes(path) {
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
            selector: Patterns::of(files).compile()?,
            rotated_to: files.rotated_to.iter().map(|path| normalize(&path.to_string_lossy())).collect(),
            topic: config.topic_of(files.topic.as_ref()),
            key: files.key,
            headers: headers::merge(&config.headers, &files.headers),
            from_end: files.from == Begin::End,
            ignore_older: unless_zero(files.ignore_older_ms),
            encoding: files.encoding,
            rules: Rules {
                format: files.format,
                multiline: multiline?,
                multiline_wait: Duration::from_millis(files.multiline_wait_ms),
                newline_wait: files.newline_wait(),
                limit: config.max_record_bytes,
                long_lines: files.long_lines,
                filter: Filter::new(&files.drop, &files.mask)?,
            },
        })
    }
}
