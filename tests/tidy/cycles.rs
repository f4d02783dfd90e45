//! No files of a crate import each other in a cycle. A module may use its ancestors' items.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use crate::sources::{children_dir, code_lines, production};

/// The shortest chain of imports that leads from `start` back to it.
fn cycle_through<'a>(
    start: &'a Path,
    imports: &'a BTreeMap<PathBuf, BTreeSet<PathBuf>>,
) -> Option<Vec<&'a Path>> {
    let mut seen = BTreeSet::new();
    let mut chains = VecDeque::from([vec![start]]);
    while let Some(chain) = chains.pop_front() {
        for next in imports.get(*chain.last()?).into_iter().flatten() {
            if next == start {
                return Some(chain);
            }
            if seen.insert(next) {
                chains.push_back([chain.as_slice(), &[next.as_path()]].concat());
            }
        }
    }
    None
}

pub fn shortest_cycle(imports: &BTreeMap<PathBuf, BTreeSet<PathBuf>>) -> Option<Vec<&Path>> {
    imports.keys().filter_map(|start| cycle_through(start, imports)).min_by_key(Vec::len)
}

/// The paths in `code`, with lists in braces expanded: `a::{b, c::d}` gives `a::b` and `a::c::d`.
pub fn paths(code: &str) -> Vec<String> {
    let is_delimiter = |character: char| !character.is_alphanumeric() && !"_:".contains(character);
    let mut prefixes: Vec<String> = Vec::new();
    let mut found = Vec::new();
    for piece in code.split_inclusive(is_delimiter) {
        let word = piece.trim_end_matches(is_delimiter);
        let prefix = prefixes.last().map_or("", String::as_str);
        if piece.ends_with("::{") {
            prefixes.push(format!("{prefix}{word}"));
        } else if word.contains("::") || (!prefix.is_empty() && !word.is_empty()) {
            found.push(format!("{prefix}{word}"));
        }

        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    found
}

/// The modules that `path` passes through when `module` names it. The last one has the item.
fn resolve(module: &Path, path: &str, modules: &BTreeSet<PathBuf>) -> Vec<PathBuf> {
    let mut current = module.to_owned();
    let mut passed = Vec::new();
    for name in path.split("::") {
        current = match name {
            "crate" => module.ancestors().find(|dir| dir.ends_with("src")).expect("a crate").to_owned(),
            "super" => current.with_file_name(""),
            "self" => continue,
            _ => current.join(name),
        };
        if !modules.contains(&current) {
            break;
        }
        passed.push(current.clone());
    }
    passed
}

#[test]
fn files_have_no_import_cycle() {
    let edge = |from: &str, to: &str| (PathBuf::from(from), BTreeSet::from([PathBuf::from(to)]));
    assert_eq!(
        shortest_cycle(&[edge("a", "b"), edge("b", "a"), edge("c", "a")].into()).expect("a cycle").len(),
        2
    );
    assert_eq!(paths("use a::{b::{x, y}, c}; f(d::z(), w)"), ["a::b::x", "a::b::y", "a::c", "d::z"]);

    let modules: BTreeSet<_> = production().map(|(file, _)| children_dir(file)).collect();
    let mut between_files: BTreeMap<PathBuf, BTreeSet<PathBuf>> = BTreeMap::new();
    let mut between_siblings = BTreeMap::new();
    for (file, text) in production() {
        let module = children_dir(file);
        let code: String = code_lines(text).flat_map(|(_, line)| [line, " "]).collect();
        let mut files = BTreeSet::new();
        let mut siblings = BTreeSet::new();
        for path in paths(&code) {
            let mut passed = resolve(&module, &path, &modules);
            passed.retain(|other| !module.starts_with(other));
            files.extend(passed.last().cloned());
            // Among siblings, the use of a child counts as a use of its parent.
            siblings.extend(passed.into_iter().find(|other| other.parent() == module.parent()));
        }
        between_files.insert(module.clone(), files);
        between_siblings.insert(module, siblings);
    }

    for imports in [between_siblings, between_files] {
        let cycle = shortest_cycle(&imports);
        assert!(cycle.is_none(), "each imports the next, and the last the first: {cycle:#?}");
    }
}
