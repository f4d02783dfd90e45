//! The bytes of a TOML file into a tree of values that know their key and line. Pure.

use std::fmt::Display;

use loggos_trust::text;
use toml::de::{DeTable, DeValue};

use super::Error;

/// How many characters of a line a syntax error quotes as its key.
const QUOTED_CHARACTERS: usize = 60;

/// A value and its location in the file.
#[derive(Debug)]
pub struct Node {
    /// The dotted key as it was typed; empty for the root.
    pub key: String,
    /// Counted from 1.
    pub line: usize,
    pub value: Value,
}

#[derive(Debug)]
pub enum Value {
    /// A string, or a float or date as it was typed.
    Text(String),
    /// An integer, and how it was typed.
    Integer(i64, String),
    Boolean(bool),
    List(Vec<Node>),
    /// A table, in the order of the file.
    Table(Vec<(String, Node)>),
}

impl Node {
    /// The root table of a file.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let text =
            text::decode(bytes).map_err(|error| Error { message: error.to_string(), location: None })?;

        let source = Source { text: &text, newlines: text.match_indices('\n').map(|(at, _)| at).collect() };
        let root = DeTable::parse(&text).map_err(|error| source.syntax_error(&error))?;
        Ok(Self { key: String::new(), line: 1, value: source.table("", root.get_ref())? })
    }

    pub fn error(&self, message: impl Display) -> Error {
        Error { message: message.to_string(), location: Some((self.line, self.key.clone())) }
    }

    /// The values in this table and in the tables below it, which is where bare dotted keys put them.
    pub fn leaves(&self) -> Vec<&Self> {
        match &self.value {
            Value::Table(entries) => entries.iter().flat_map(|(_, node)| node.leaves()).collect(),
            _ => vec![self],
        }
    }

    /// The value at a path such as `files.0.topic`, or the nearest table around it.
    pub fn find(&self, path: &str) -> &Self {
        path.split('.').fold(self, |node, step| {
            let child = match &node.value {
                Value::Table(entries) => {
                    entries.iter().find(|(name, _)| canonical(name) == step).map(|(_, child)| child)
                }
                Value::List(items) => step.parse().ok().and_then(|index: usize| items.get(index)),
                _ => None,
            };
            child.unwrap_or(node)
        })
    }
}

/// A key or a keyword as the manual spells it.
pub(super) fn canonical(name: &str) -> String {
    name.trim().to_ascii_lowercase().replace('_', "-")
}

struct Source<'a> {
    text: &'a str,
    newlines: Vec<usize>,
}

impl Source<'_> {
    fn line_at(&self, offset: usize) -> usize {
        self.newlines.partition_point(|newline| *newline < offset) + 1
    }

    fn table(&self, parent: &str, table: &DeTable<'_>) -> Result<Value, Error> {
        let mut entries = Vec::new();
        for (name, value) in table {
            let name = name.get_ref().to_string();
            let key = if parent.is_empty() { name.clone() } else { format!("{parent}.{name}") };
            entries.push((name, self.node(&key, value)?));
        }
        entries.sort_by_key(|(_, node)| node.line);
        Ok(Value::Table(entries))
    }

    fn node(&self, key: &str, value: &toml::Spanned<DeValue<'_>>) -> Result<Node, Error> {
        let line = self.line_at(value.span().start);
        let typed = || self.text.get(value.span()).unwrap_or_default().to_owned();
        let value = match value.get_ref() {
            DeValue::String(text) => Value::Text(text.to_string()),
            DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
                Ok(number) => Value::Integer(number, typed()),
                Err(_) => Value::Text(typed()),
            },
            DeValue::Float(_) | DeValue::Datetime(_) => Value::Text(typed()),
            DeValue::Boolean(value) => Value::Boolean(*value),
            DeValue::Array(items) => {
                Value::List(items.iter().map(|item| self.node(key, item)).collect::<Result<_, _>>()?)
            }
            DeValue::Table(table) => self.table(key, table)?,
        };
        Ok(Node { key: key.to_owned(), line, value })
    }

    fn syntax_error(&self, error: &toml::de::Error) -> Error {
        let line = self.line_at(error.span().map_or(0, |span| span.start));
        let text = self.text.lines().nth(line - 1).unwrap_or_default();
        let (key, value) = text.split_once('=').unwrap_or((text, ""));

        let hint = if text.contains(['“', '”', '„', '‘', '’']) {
            "; use straight quotes instead of typographic ones"
        } else if text.contains(['\u{a0}', '\u{200b}', '\u{feff}']) {
            "; the line holds a no-break or zero-width space"
        } else if value.contains('\\') && value.contains('"') {
            "; put text with backslashes in single quotes"
        } else if error.message().contains("duplicate") || error.message().contains("extend") {
            "; set each key once, and put a dotted key in quotes if another key begins with it"
        } else if !value.trim().is_empty() && !value.contains(['"', '\'']) {
            "; put anything but a number, true or false in quotes"
        } else {
            ""
        };

        let key = key.trim().chars().take(QUOTED_CHARACTERS).collect();
        Error { message: format!("this is not TOML: {}{hint}", error.message()), location: Some((line, key)) }
    }
}
