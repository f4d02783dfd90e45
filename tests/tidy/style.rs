//! The names and lengths of files, the width of comments, and phrases that are hard to read.

use crate::sources::{SOURCES, code_lines, is_test, lines_before_tests, production};

/// A file with more code than this has outgrown its name. Tests, comments and blank lines do not count.
const LINES_LIMIT: usize = 600;

/// `max_width` of rustfmt.toml, which rustfmt doesn't apply to comments.
const COLUMNS_LIMIT: usize = 110;

/// File names that say nothing about what is inside.
const EMPTY_NAMES: [&str; 7] = ["utils", "util", "common", "helpers", "helper", "manager", "misc"];

#[test]
fn files_have_names_that_say_something_and_stay_short() {
    let mut broken = Vec::new();
    for (file, text) in production() {
        let shown = file.display();
        let stem = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        if EMPTY_NAMES.contains(&stem) {
            broken.push(format!("{shown}: '{stem}' says nothing"));
        }
        let lines = code_lines(text).filter(|(_, line)| !line.trim().is_empty()).count();
        if lines > LINES_LIMIT {
            broken.push(format!("{shown}: {lines} lines; split it by meaning"));
        }
        if !text.starts_with("//!") {
            broken.push(format!("{shown}: begins without its //! purpose"));
        }
    }
    assert!(broken.is_empty(), "files that break the house rules:\n{}", broken.join("\n"));
}

/// The numbers of the lines that a comment makes too wide. Table rows and code blocks can't be wrapped.
fn wide_comments(text: &str) -> Vec<usize> {
    let mut in_code_block = false;
    let is_wide = |(_, line): &(usize, &str)| {
        let trailing = || ["; // ", ", // "].iter().find_map(|start| Some(line.split_once(start)?.1));
        let Some(comment) = line.trim_start().strip_prefix("//").or_else(trailing) else { return false };
        let comment = comment.trim_start_matches(['/', '!', ' ']);
        in_code_block ^= comment.starts_with("```");
        line.chars().count() > COLUMNS_LIMIT && !in_code_block && !comment.starts_with('|')
    };
    (1..).zip(text.lines()).filter(is_wide).map(|(number, _)| number).collect()
}

#[test]
fn comments_fit_the_line_width() {
    let long = "x".repeat(COLUMNS_LIMIT);
    assert_eq!(wide_comments(&format!("/// {long}\n//! | {long} |\n{long}();\nf(); // {long}")), [1, 4]);
    let wide = SOURCES.iter().map(|(file, text)| (file, wide_comments(text)));
    let broken: Vec<_> = wide.filter(|(_, lines)| !lines.is_empty()).collect();
    assert!(broken.is_empty(), "comments beyond column {COLUMNS_LIMIT}: {broken:?}");
}

/// What to write instead, if a line hides a branch or begins a comment that can't be read alone.
fn plainer_form(previous: &str, line: &str) -> Option<&'static str> {
    if let Some(comment) = line.trim_start().strip_prefix("//") {
        let is_first = !previous.trim_start().starts_with("//");
        let refers_back = comment.trim_start_matches(['/', '!', ' ']).starts_with("The same");
        return (is_first && refers_back).then_some("name the nouns, since an editor shows a comment alone");
    }

    let hides_branch = [".filter(|_|", ".then_some(())?"].iter().any(|phrase| line.contains(phrase));
    hides_branch.then_some("write the branch with `if`")
}

#[test]
fn branches_are_branches_and_comments_stand_alone() {
    for line in ["a.filter(|_| b)", "a.then_some(())?;", "/// The same for one."] {
        assert!(plainer_form("", line).is_some(), "{line}");
    }

    let mut broken = Vec::new();
    for (file, text) in production().filter(|(file, _)| !is_test(file)) {
        let mut previous = "";
        for (number, line) in (1..).zip(lines_before_tests(text)) {
            if let Some(remedy) = plainer_form(previous, line) {
                broken.push(format!("{}:{number}: {remedy}", file.display()));
            }
            previous = line;
        }
    }
    assert!(broken.is_empty(), "lines that are hard to read:\n{}", broken.join("\n"));
}
