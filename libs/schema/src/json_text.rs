//! Reads JSON into a [`Value`]. Unlike `serde_json` it keeps the order of keys and the digits of numbers, and
//! can skip comments.

use std::borrow::Cow;

use crate::error::JsonError;
use crate::limits::{RECORD_DEPTH, RECORD_VALUES};
use crate::value::Value;

impl<'a> Value<'a> {
    /// Reads data, within a record's limits.
    pub fn from_json(text: &'a str) -> Result<Self, JsonError> {
        parse(text, RECORD_DEPTH, false)
    }
}

pub(crate) fn parse(text: &str, max_depth: usize, comments: bool) -> Result<Value<'_>, JsonError> {
    let mut reader = Reader { text, rest: text, max_depth, comments, values: 0 };
    let value = reader.value(0)?;
    reader.skip_space();
    if reader.rest.is_empty() { Ok(value) } else { Err(reader.expected("the end")) }
}

struct Reader<'a> {
    text: &'a str,
    rest: &'a str,
    max_depth: usize,
    comments: bool,
    values: usize,
}

impl<'a> Reader<'a> {
    fn expected(&self, expected: &'static str) -> JsonError {
        let before = &self.text[..self.text.len() - self.rest.len()];
        let column = before.chars().rev().take_while(|&character| character != '\n').count() + 1;
        JsonError::Syntax { line: before.matches('\n').count() + 1, column, expected }
    }

    fn skip_space(&mut self) {
        loop {
            self.rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n']);
            if !self.comments {
                return;
            }

            let after = match self.rest.split_at_checked(2) {
                Some(("//", comment)) => Some(comment.split_once(['\r', '\n']).unwrap_or_default().1),
                Some(("/*", comment)) => comment.split_once("*/").map(|(_, after)| after),
                _ => None,
            };
            let Some(after) = after else { return };
            self.rest = after;
        }
    }

    fn take(&mut self, token: &str) -> bool {
        self.skip_space();
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn value(&mut self, depth: usize) -> Result<Value<'a>, JsonError> {
        self.values += 1;
        if depth > self.max_depth {
            return Err(JsonError::TooDeep(self.max_depth));
        }
        if self.values > RECORD_VALUES {
            return Err(JsonError::TooManyValues);
        }

        self.skip_space();
        match self.rest.bytes().next() {
            Some(b'"') => self.string().map(Value::Text),
            Some(b'[') => self.items("]", |reader| reader.value(depth + 1)).map(Value::List),
            Some(b'{') => self.items("}", |reader| reader.entry(depth + 1)).map(Value::Object),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ if self.take("null") => Ok(Value::Null),
            _ if self.take("true") => Ok(Value::Bool(true)),
            _ if self.take("false") => Ok(Value::Bool(false)),
            _ => Err(self.expected("a value")),
        }
    }

    fn entry(&mut self, depth: usize) -> Result<(Cow<'a, str>, Value<'a>), JsonError> {
        self.skip_space();
        let key = self.string()?;
        if self.take(":") { Ok((key, self.value(depth)?)) } else { Err(self.expected("':'")) }
    }

    fn items<T>(
        &mut self,
        end: &str,
        item: impl Fn(&mut Self) -> Result<T, JsonError>,
    ) -> Result<Vec<T>, JsonError> {
        self.rest = &self.rest[1..];
        let mut items = Vec::new();
        while !self.take(end) {
            if !items.is_empty() && !self.take(",") {
                return Err(self.expected("',' or a closing bracket"));
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn string(&mut self) -> Result<Cow<'a, str>, JsonError> {
        let body = self.rest.strip_prefix('"').ok_or_else(|| self.expected("a string"))?;
        let mut end = 0;
        let mut is_plain = true;
        while let Some(&byte) = body.as_bytes().get(end).filter(|&&byte| byte != b'"') {
            is_plain &= byte >= b' ' && byte != b'\\';
            end += 1 + usize::from(byte == b'\\');
        }

        let (quoted, rest) =
            self.rest.split_at_checked(end + 2).ok_or_else(|| self.expected("a string that ends"))?;
        let text = if is_plain {
            Cow::Borrowed(&body[..end])
        } else {
            Cow::Owned(serde_json::from_str(quoted).map_err(|_| self.expected("valid escapes"))?)
        };
        self.rest = rest;
        Ok(text)
    }

    fn number(&mut self) -> Result<Value<'a>, JsonError> {
        let is_part = |byte: &u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
        let (text, rest) = self.rest.split_at(self.rest.bytes().take_while(is_part).count());
        serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(|_| self.expected("a number"))?;
        self.rest = rest;
        Ok(text.parse().map_or(Value::Number(text.into()), Value::Int))
    }
}
