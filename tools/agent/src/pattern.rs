//! Shell patterns and paths as text. One matcher decides which directories are searched, which files are
//! followed and which are excluded, so `*` never matches a `/`. Pure.

#[derive(Debug, thiserror::Error)]
#[error("'{text}' is not a pattern: {}", .source.msg)]
pub struct PatternError {
    text: String,
    source: glob::PatternError,
}

/// A compiled shell pattern.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: String,
    parts: Vec<Part>,
}

#[derive(Clone, Debug)]
enum Part {
    Literal(String),
    Glob(glob::Pattern),
    /// `**`
    AnyDepth,
}

impl Pattern {
    pub fn new(text: &str) -> Result<Self, PatternError> {
        let part = |name: &str| match name {
            "**" => Ok(Part::AnyDepth),
            _ if name.contains(['*', '?', '[']) => glob::Pattern::new(name).map(Part::Glob),
            _ => Ok(Part::Literal(name.to_owned())),
        };
        let parts: Result<_, _> = components(text).map(part).collect();
        let parts = parts.map_err(|error| PatternError { text: text.to_owned(), source: error })?;
        Ok(Self { text: text.to_owned(), parts })
    }

    /// Compiles an exclusion. A relative one, such as `*.tmp`, applies at any depth.
    pub fn exclusion(text: &str) -> Result<Self, PatternError> {
        let mut pattern = Self::new(text)?;
        if !text.starts_with('/') && (!text.contains('/') || text.starts_with('*')) {
            pattern.parts.insert(0, Part::AnyDepth);
        }
        Ok(pattern)
    }

    /// The pattern as the user wrote it.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The path up to the first wildcard.
    pub fn prefix(&self) -> String {
        let literals = self.parts.iter().map_while(|part| match part {
            Part::Literal(name) => Some(name),
            _ => None,
        });
        literals.fold(String::new(), |path, name| join(&path, name))
    }

    /// Whether it has no wildcard.
    pub fn is_literal(&self) -> bool {
        self.parts.iter().all(|part| matches!(part, Part::Literal(_)))
    }

    pub fn matches(&self, path: &str) -> bool {
        matches(&self.parts, components(path), false)
    }

    /// Whether it can match something below a directory.
    pub fn reaches_into(&self, directory: &str) -> bool {
        matches(&self.parts, components(directory), true)
    }
}

/// Whether `parts` match the path `names`, leaving no part over. With `below` the path is a directory, and
/// some part must be left over for what is in it.
fn matches<'a>(parts: &[Part], mut names: impl Iterator<Item = &'a str> + Clone, below: bool) -> bool {
    let all = names.clone();
    let Some(name) = names.next() else { return parts.is_empty() != below };
    match parts {
        [] => false,
        [Part::AnyDepth] => true,
        [Part::AnyDepth, rest @ ..] => matches(rest, all, below) || matches(parts, names, below),
        [Part::Literal(text), rest @ ..] => text == name && matches(rest, names, below),
        [Part::Glob(glob), rest @ ..] => name != "/" && glob.matches(name) && matches(rest, names, below),
    }
}

fn components(path: &str) -> impl Iterator<Item = &str> + Clone {
    let root = path.starts_with('/').then_some("/");
    root.into_iter().chain(path.split('/').filter(|name| !matches!(*name, "" | ".")))
}

/// A path without `.` and repeated or trailing slashes.
pub fn normalize(path: &str) -> String {
    components(path).fold(String::new(), |path, name| join(&path, name))
}

/// The path of a name in a directory. The working directory is the empty string.
pub fn join(directory: &str, name: &str) -> String {
    [directory, if matches!(directory, "" | "/") { "" } else { "/" }, name].concat()
}

/// The directory and the name of a path.
pub fn split(path: &str) -> (&str, &str) {
    match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some(both) => both,
        None => ("", path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_stars_cross_directories() {
        for (pattern, path, matches, reaches) in [
            ("/log/*.log", "/log/a.log", true, false),
            ("/log/*.log", "/log/app/a.log", false, false),
            ("/log/*/a.log", "/log/app", false, true),
            ("/log/**/*.log", "/log/a.log", true, true),
            ("/log/**/*.log", "/log/x/y", false, true),
            ("/log/**", "/log/x/y", true, true),
            ("./log//*.log", "log/a.log", true, false),
            ("*/a.log", "/a.log", false, false),
        ] {
            let compiled = Pattern::new(pattern).unwrap();
            assert_eq!(
                (compiled.matches(path), compiled.reaches_into(path)),
                (matches, reaches),
                "{pattern} {path}"
            );
        }
        assert!(Pattern::exclusion("*.tmp").unwrap().matches("/log/x/a.tmp"));
        assert!(Pattern::exclusion("*/x/*").unwrap().matches("/log/x/a.tmp"));
        assert!(!Pattern::exclusion("/log/*.tmp").unwrap().matches("/log/x/a.tmp"));
    }
}
