//! The parameters of a query string or a form. Pure.

use std::fmt::Display;

#[derive(Debug, thiserror::Error)]
#[error("{name}: {why}")]
pub struct InvalidParameter {
    name: String,
    why: String,
}

impl InvalidParameter {
    pub fn new(name: &str, why: impl ToString) -> Self {
        Self { name: name.to_owned(), why: why.to_string() }
    }
}

/// Decoded names and values, in the request's order. A name may repeat.
#[derive(Clone, Debug)]
pub struct Parameters(pub Vec<(String, String)>);

impl Parameters {
    /// Parses `a=1&b=2`. Bytes that are not UTF-8 become U+FFFD, and a stray `%` stands for itself.
    pub fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    /// Every value of a parameter.
    pub fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// A parameter's first value; empty if it is absent.
    pub fn text(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// A parameter that may be given once.
    pub fn one<T, E: Display>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, InvalidParameter> {
        if self.all(name).count() > 1 {
            return Err(InvalidParameter::new(name, "it is given twice"));
        }
        self.all(name).next().map(parse).transpose().map_err(|why| InvalidParameter::new(name, why))
    }

    /// Rejects other parameters, since a misspelt one would silently do something else.
    pub fn accept_only(&self, names: &[&str]) -> Result<(), InvalidParameter> {
        let Some((name, _)) = self.0.iter().find(|(name, _)| !names.contains(&name.as_str())) else {
            return Ok(());
        };
        Err(InvalidParameter::new(name, format!("there is no such parameter; this route has {names:?}")))
    }
}
