//! Expands the patterns: lists the directories that they reach, and reports those that can't be listed and
//! patterns that match nothing.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use crate::directories::{Directories, file_id, or_dot};
use crate::file_identity::FileId;
use crate::input::Input;
use crate::pattern::{Pattern, normalize, split};
use crate::status::Status;
use crate::unread::Reason;

/// A pattern of an input.
struct Search {
    pattern: Pattern,
    /// The index of its input.
    input: usize,
    /// That input's `rotated-to`.
    rotated_to: Vec<String>,
    /// A path that it matches.
    example: Option<Arc<str>>,
}

/// The patterns of all inputs.
pub struct Discovery {
    searches: Vec<Search>,
    /// The directories where the search begins, and those of `rotated-to`.
    roots: BTreeSet<String>,
    /// The paths of the patterns without wildcards. They can be read even if their directory can't be listed.
    literals: Vec<Arc<str>>,
    state_dir: Option<FileId>,
    status: Arc<Status>,
}

impl Discovery {
    /// Wildcards never lead into `state_dir`: the agent would ship its own positions without end.
    pub fn new(inputs: &[Arc<Input>], state_dir: &Path, status: Arc<Status>) -> Self {
        let patterns = || inputs.iter().flat_map(|input| &input.selector.patterns);
        let searches = inputs.iter().map(Arc::as_ref).enumerate().flat_map(
            |(input, Input { selector, rotated_to, .. })| {
                selector.patterns.iter().map(move |pattern| Search {
                    pattern: pattern.clone(),
                    input,
                    rotated_to: rotated_to.clone(),
                    example: None,
                })
            },
        );
        let prefixes = patterns().filter(|pattern| !pattern.is_literal()).map(Pattern::prefix);
        Self {
            searches: searches.collect(),
            roots: prefixes.chain(inputs.iter().flat_map(|input| input.rotated_to.clone())).collect(),
            literals: patterns()
                .filter(|pattern| pattern.is_literal())
                .map(|pattern| pattern.prefix().into())
                .collect(),
            state_dir: fs::metadata(state_dir).ok().as_ref().map(file_id),
            status,
        }
    }

    /// The paths that may have appeared, changed or gone, including everything in new directories.
    pub fn changed(&mut self, directories: &mut Directories) -> BTreeSet<Arc<str>> {
        for root in &self.roots {
            self.enter(root, directories);
        }

        let mut all: BTreeSet<_> = self.literals.iter().cloned().collect();
        loop {
            // The entries of a newly listed directory count as changed, so each round goes one level deeper.
            let mut changed = directories.take_changed();
            let mut has_entered = false;
            for path in &changed {
                let is_listed = directories.contains(path);
                if is_listed || self.leads_into(path, directories) {
                    self.enter(path, directories);
                    has_entered |= is_listed != directories.contains(path);
                }
            }
            all.append(&mut changed);
            if !has_entered {
                break;
            }
        }

        self.find_examples(&all, directories);
        self.report_unmatched(directories);
        all.retain(|path| !self.has_invalid_name(path, directories));
        all
    }

    /// The patterns that have a match, each with the directories that may hold its files and can't be listed.
    pub fn matched_patterns(&self) -> impl Iterator<Item = (&str, Vec<String>)> {
        let unlisted = self.status.unread.unreadable_directories();
        let matched = self.searches.iter().filter(|search| search.example.is_some());
        matched.map(move |Search { pattern, rotated_to, .. }| {
            let reached = unlisted
                .iter()
                .filter(|path| pattern.reaches_into(path) || rotated_to.contains(&normalize(path)));
            (pattern.text(), reached.map(ToString::to_string).collect())
        })
    }

    fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.searches.iter().map(|search| &search.pattern)
    }

    /// Whether to list a path. One that can't be examined is tried, so that `enter` reports the reason.
    fn leads_into(&self, path: &str, directories: &Directories) -> bool {
        if !self.patterns().any(|pattern| !pattern.is_literal() && pattern.reaches_into(path)) {
            return false;
        }
        fs::metadata(path).map_or(true, |metadata| {
            let id = file_id(&metadata);
            metadata.is_dir() && Some(id) != self.state_dir && !directories.is_loop(path, id)
        })
    }

    fn enter(&self, path: &str, directories: &mut Directories) {
        let shown = format!("{}/", or_dot(path));
        match directories.add(path) {
            Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                self.status.unread.report(&shown.into(), Reason::Unreadable, &error.to_string());
            }
            _ => self.status.unread.resolve(&shown, None),
        }
    }

    /// Finds a match of each pattern. All listings are searched only when a known match has gone, since a
    /// first match must be among the `changed` paths.
    fn find_examples(&mut self, changed: &BTreeSet<Arc<str>>, directories: &Directories) {
        for Search { pattern, example, .. } in &mut self.searches {
            let is_match = |path: &&Arc<str>| {
                pattern.matches(path)
                    && fs::metadata(&***path).map_or_else(
                        |error| error.kind() == io::ErrorKind::PermissionDenied,
                        |found| !found.is_dir(),
                    )
            };
            *example = match &*example {
                Some(path) if !changed.contains(path) || is_match(&path) => continue,
                Some(_) => {
                    directories.paths(|directory| pattern.reaches_into(directory)).find(is_match).cloned()
                }
                None => changed.iter().find(is_match).cloned(),
            };

            if example.is_some() {
                self.status.unread.resolve_pattern(pattern.text(), None);
            }
        }
    }

    /// Reports the patterns without a match.
    fn report_unmatched(&self, directories: &Directories) {
        for Search { pattern, input, .. } in self.searches.iter().filter(|search| search.example.is_none()) {
            let has_directory = !pattern.is_literal() && directories.contains(&pattern.prefix());
            let has_other_input =
                self.searches.iter().any(|other| other.input != *input && other.example.is_some());
            let reason = if has_directory && has_other_input { Reason::NoMatchHere } else { Reason::NoMatch };

            let is_directory = pattern.is_literal() && Path::new(pattern.text()).is_dir();
            let detail = if is_directory {
                "it is a directory; add /* for its files"
            } else {
                "there is no such file"
            };
            self.status.unread.resolve_pattern(pattern.text(), Some(reason));
            self.status.unread.report(&pattern.text().into(), reason, detail);
        }
    }

    /// Reports a listed name that isn't UTF-8. The listing holds it with replacement characters.
    fn has_invalid_name(&self, path: &Arc<str>, directories: &mut Directories) -> bool {
        let (directory, name) = split(path);
        let is_invalid = name.contains(char::REPLACEMENT_CHARACTER)
            && self.patterns().any(|pattern| pattern.matches(path) || pattern.reaches_into(path))
            && fs::symlink_metadata(&**path).is_err()
            && !directories.names(directory, &[name.to_owned()]).is_empty();
        if is_invalid {
            self.status.unread.report(path, Reason::Unreadable, "its name is not UTF-8");
        }
        is_invalid
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Files};

    #[test]
    fn a_directory_of_rotated_files_that_cannot_be_listed_is_reported_and_holds_back_its_cutoff() {
        let root = tempfile::tempdir().unwrap();
        let pattern = format!("{}/*.log", root.path().display());
        let old = root.path().join("old");
        fs::write(root.path().join("app.log"), "").unwrap();
        // Unlike a wrong mode, a loop stops root too.
        std::os::unix::fs::symlink(&old, &old).unwrap();

        let files = Files { rotated_to: vec![old.clone()], ..Files::with_paths(vec![pattern.clone()]) };
        let inputs = crate::input::compile(&Config { files: vec![files], ..Config::default() }).unwrap();
        let mut discovery = Discovery::new(&inputs, &root.path().join("state"), Arc::default());
        discovery.changed(&mut Directories::new());

        assert_eq!(discovery.status.unread.counts(), (1, 0));
        let unlisted = vec![format!("{}/", old.display())];
        assert_eq!(Vec::from_iter(discovery.matched_patterns()), [(pattern.as_str(), unlisted)]);
    }
}
