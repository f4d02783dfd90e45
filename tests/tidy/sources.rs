//! Reads the repository's files, and finds names in their code.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

pub fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Every file under a directory. Build output and downloaded packages are left out.
fn files(dir: &Path) -> Vec<PathBuf> {
    let is_ours = |path: &PathBuf| {
        ![".git", "target", "node_modules"].iter().any(|name| path.ends_with(name))
            && !path.join("CACHEDIR.TAG").exists()
    };
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| is_ours(&entry.path())) {
        match entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            true => found.extend(files(&entry.path())),
            false => found.push(entry.path()),
        }
    }
    found.sort();
    found
}

/// The repository's files with this extension, by their paths from the root.
pub fn read_all(extension: &str) -> BTreeMap<PathBuf, String> {
    let paths =
        files(&root()).into_iter().filter(|path| path.extension().is_some_and(|own| own == extension));
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).expect("a readable file");
        (path.strip_prefix(root()).expect("it is under the root").to_owned(), text)
    };
    paths.map(read).collect()
}

/// Our crates by name, each with its directory and its manifest.
pub fn packages() -> BTreeMap<String, (PathBuf, String)> {
    let package = |(path, manifest): (PathBuf, String)| {
        let name = manifest.split_once("[package]\nname = \"")?.1.split('"').next()?.to_owned();
        Some((name, (path.parent()?.to_owned(), manifest)))
    };
    read_all("toml").into_iter().filter_map(package).collect()
}

/// Every Rust file with its text.
pub static SOURCES: LazyLock<BTreeMap<PathBuf, String>> = LazyLock::new(|| read_all("rs"));

/// The Rust files of the product's crates.
pub fn production() -> impl Iterator<Item = (&'static PathBuf, &'static String)> {
    SOURCES.iter().filter(|(file, _)| {
        file.iter().any(|part| part == "src") && !["tests", "benches"].iter().any(|dir| file.starts_with(dir))
    })
}

/// A file's lines before its inline tests.
pub fn lines_before_tests(text: &str) -> std::str::Lines<'_> {
    let is_inline_module = |rest: &str| {
        let item = rest.lines().find(|line| !line.starts_with("#["));
        item.is_some_and(|line| line.contains("mod ") && line.ends_with('{'))
    };
    let tests = text.match_indices("\n#[cfg(test)]").find(|(at, _)| is_inline_module(&text[at + 1..]));
    text[..tests.map_or(text.len(), |(at, _)| at)].lines()
}

/// Those lines without comments, each with its number.
pub fn code_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..)
        .zip(lines_before_tests(text))
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .map(|(number, line)| (number, line.split(" // ").next().unwrap_or(line)))
}

/// The lines of code that name `word` in a file or under a directory, each as `path:number: line`.
pub fn lines_naming(under: impl AsRef<Path>, word: &str) -> Vec<String> {
    let under = under.as_ref();
    assert!(root().join(under).exists(), "a rule names {}, which doesn't exist", under.display());
    let mut found = Vec::new();
    let files = SOURCES.range(under.to_owned()..).take_while(|(file, _)| file.starts_with(under));
    for (file, text) in files.filter(|(_, text)| text.contains(word)) {
        let lines = code_lines(text).filter(|(_, line)| names(line, word));
        found.extend(lines.map(|(number, line)| format!("{}:{number}: {}", file.display(), line.trim())));
    }
    found
}

/// Whether `line` holds `word` as a whole path and not as a part of a longer name.
pub fn names(line: &str, word: &str) -> bool {
    let is_part = |character: Option<char>| character.is_some_and(|c| c.is_alphanumeric() || c == '_');
    line.match_indices(word).any(|(at, _)| {
        !is_part(line[..at].chars().next_back()) && !is_part(line[at + word.len()..].chars().next())
    })
}

/// The directory that holds a module's children.
pub fn children_dir(file: &Path) -> PathBuf {
    let is_root = ["mod.rs", "lib.rs", "main.rs"].iter().any(|name| file.ends_with(name));
    if is_root { file.with_file_name("") } else { file.with_extension("") }
}

/// The names that follow `prefix` in the paths of `code`; a list in braces gives the first of each entry.
pub fn names_after<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let first_name =
        |path: &'a str| path.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next();
    let mut names = Vec::new();
    for (at, _) in code.match_indices(prefix).filter(|(at, _)| !code[..*at].ends_with("::")) {
        let (path, mut depth) = (&code[at + prefix.len()..], 0);
        names.extend(first_name(path));
        for (at, character) in path.char_indices() {
            depth += i32::from(character == '{') - i32::from(character == '}');
            match (depth, character) {
                (0, _) => break,
                (1, '{' | ',') => names.extend(first_name(&path[at + 1..])),
                _ => {}
            }
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// Whether a file among the product's sources holds only tests.
pub fn is_test(file: &Path) -> bool {
    let name = file.to_string_lossy();
    name.contains("/tests/") || ["tests.rs", "_sim.rs", "simulation.rs"].iter().any(|end| name.ends_with(end))
}

#[test]
fn only_whole_names_are_found() {
    assert_eq!(names_after("use super::{a::{x, y}, b}; f(super::c::z(), w)", "super::"), ["a", "b", "c"]);
    assert!(names("use crate::tree::Tree;", "crate::tree"));
    assert!(!names("use crate::trees::Tree;", "crate::tree"));
    assert!(names("let now = Instant::now();", "Instant::now"));
    assert!(!names("use tokio_not::x;", "tokio"));
    assert!(!lines_naming("tests/tidy/sources.rs", "fs::read_dir").is_empty());
}

#[test]
#[should_panic = "a rule names"]
fn a_rule_for_a_path_that_is_not_there_fails() {
    lines_naming("broker/src/nowhere.rs", "tokio");
}
