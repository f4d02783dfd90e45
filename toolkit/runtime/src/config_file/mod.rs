//! Reads every TOML file of the binary, as editors save it and as people type it. Each error names the file,
//! the line, the key and what is expected.
//!
//! | file | what it does |
//! |---|---|
//! | `parse` (pure) | bytes into a tree of values that know their key and line |
//! | `coerce` (pure) | that tree into typed options: numbers in quotes, one value for a list, `_` for `-` |

mod coerce;
mod parse;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Deserializer, de};

pub use self::coerce::{match_keys, nearest};
pub use self::parse::{Node, Value};

/// An error in a file, with its location.
#[derive(Debug)]
pub struct Error {
    message: String,
    /// The line and the key.
    location: Option<(usize, String)>,
}

impl Error {
    /// Drops the key, which for a syntax error is the start of the line, and so may be a pasted secret.
    #[must_use]
    pub fn without_key(self) -> Self {
        Self { location: self.location.map(|(line, _)| (line, String::new())), ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Some((line, key)) if key.is_empty() => write!(out, "line {line}: {}", self.message),
            Some((line, key)) => write!(out, "line {line}: {key}: {}", self.message),
            None => out.write_str(&self.message),
        }
    }
}

impl std::error::Error for Error {}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("--config: can't read {}: {}", .0.display(), .1)]
    Io(PathBuf, #[source] io::Error),
    #[error("--config: {}: {}", .0.display(), .1)]
    Invalid(PathBuf, #[source] Error),
}

/// Parses `file` and passes its root table to `interpret`.
pub fn read<T>(file: &Path, interpret: impl FnOnce(&Node) -> Result<T, Error>) -> Result<T, ReadError> {
    let bytes = std::fs::read(file).map_err(|error| ReadError::Io(file.to_owned(), error))?;
    let options = Node::parse(&bytes).and_then(|root| interpret(&root));
    options.map_err(|error| ReadError::Invalid(file.to_owned(), error))
}

/// For `deserialize_with`: broker addresses, as a list or separated by commas.
pub fn addresses<'de, D: Deserializer<'de>, T: From<String>>(value: D) -> Result<T, D::Error> {
    Ok(Vec::<String>::deserialize(value)?.join(",").into())
}

/// For `deserialize_with`: an address to listen on, in the spellings that the server's flags accept.
pub fn listen_address<'de, D: Deserializer<'de>>(value: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(value)?;
    loggos_trust::listen_address::parse(text.trim()).map_err(|_| {
        de::Error::custom(format!(
            "expected an IP address and a port, as in \"127.0.0.1:9000\", found {text:?}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, rename_all = "kebab-case")]
    struct Sample {
        poll_ms: u32,
        name: String,
        on: bool,
        files: Vec<Input>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Input {
        paths: Vec<String>,
        from: Option<Start>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Start {
        End,
    }

    fn sample(bytes: &[u8]) -> Result<Sample, Error> {
        Node::parse(bytes).and_then(|root| Sample::deserialize(&root))
    }

    #[test]
    fn every_encoding_and_spelling_gives_the_same_options() {
        let plain = "poll-ms = 1000\nname = '7'\non = true\n[[files]]\npaths = ['ü']\nfrom = 'end'\n";
        let marked = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
        let variants: [Vec<u8>; 6] = [
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            format!("# a\n{marked}").into(),
            marked.into(),
            plain.replace('\n', "\r").into(),
            "poll_ms = '1_000'\nName = 7\non = 'Yes'\n[files]\npaths = 'ü'\nfrom = 'End'".into(),
        ];
        for bytes in variants {
            assert_eq!(sample(&bytes).expect("accepted"), sample(plain.as_bytes()).expect("accepted"));
        }
    }

    #[test]
    fn an_error_names_the_line_the_key_and_what_is_expected() {
        let cases: [(&[u8], &str); 13] = [
            (b"\npoll-ms = '5s'", "line 2: poll-ms: expected a whole number, found \"5s\""),
            (b"poll-ms = -1", "line 1: poll-ms: expected a whole number from 0 to 4294967295, found -1"),
            (b"pol-ms = 1", "line 1: pol-ms: unknown key; did you mean 'poll-ms'?"),
            (b"poll-ms = 1\npoll_ms = 2", "line 2: poll_ms: this key is already set in line 1"),
            (b"[[files]]\npaths = []\n[[files]]", "line 3: files: the key 'paths' is missing"),
            (b"[[files]]\npaths = []\nfrom = 'x'", "line 3: files.from: expected one of end, found \"x\""),
            (b"[[files]]\npaths = []\non = true", "above the first [table]"),
            (b"\nname = logs", "line 2: name: "),
            (b"name = 'K\xf6ln'", "line 1 is not valid UTF-8"),
            (b"on = true\n# Gr\xfc\xdfe", "line 2 is not valid UTF-8"),
            (b"o\0n\0", "line 1 has a NUL"),
            (b"name = \"^\\d\"", "single quotes"),
            ("name = “x”".as_bytes(), "straight quotes"),
        ];
        for (bytes, expected) in cases {
            let said = sample(bytes).expect_err(expected).to_string();
            assert!(said.contains(expected), "{said}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in any::<Vec<u8>>(), text in "[a=\\[\\]'\"ü\n. 1]{0,20}") {
            let _ = (sample(&bytes), sample(text.as_bytes()));
        }
    }
}
