//! Links, paths and references in documents and comments lead somewhere.

use std::fs;
use std::path::Path;

use crate::sources::{SOURCES, children_dir, read_all, root};

/// Whether a line is a heading with this anchor.
fn is_heading(line: &str, anchor: &str) -> bool {
    if !line.starts_with('#') {
        return false;
    }
    let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).eq(anchor.chars())
}

/// Whether a heading in `text` has this anchor.
fn has_anchor(text: &str, anchor: &str) -> bool {
    text.lines().any(|line| is_heading(line, anchor))
}

/// A document's relative links whose file or heading doesn't exist.
fn dead_links<'a>(document: &Path, text: &'a str) -> Vec<&'a str> {
    let dir = document.parent().expect("a document lies in a directory");
    let exists = |link: &str| match link.split_once('#') {
        None => dir.join(link).exists(),
        Some(("", anchor)) => has_anchor(text, anchor),
        Some((path, anchor)) => {
            fs::read_to_string(dir.join(path)).is_ok_and(|text| has_anchor(&text, anchor))
        }
    };
    let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link);
    links.filter(|link| !link.contains("://") && !exists(link)).collect()
}

#[test]
fn links_lead_somewhere() {
    let documents = read_all("md");
    assert!(documents.iter().any(|(path, _)| path.ends_with("docs/guides/start.md")));
    let dead = documents.iter().map(|(path, text)| (path, dead_links(&root().join(path), text)));
    let broken: Vec<_> = dead.filter(|(_, links)| !links.is_empty()).collect();
    assert!(broken.is_empty(), "links that lead nowhere: {broken:#?}");
}

#[test]
fn every_alert_links_to_a_remedy_without_kafkas_scripts() {
    let read = |path: &str| fs::read_to_string(root().join(path)).expect(path);
    let rules = read("packaging/monitoring/alerts.yml");
    let troubleshooting = read("docs/guides/troubleshooting.md");
    assert!(rules.contains("- alert: LoggosNoQuorum"));

    for rule in rules.split("- alert: ").skip(1) {
        let alert = rule.lines().next().expect("a name");
        assert!(troubleshooting.contains(&format!("`{alert}`")), "troubleshooting.md lacks {alert}");

        // The package installs `docs` there.
        let link = rule.split("runbook_url: 'file:///usr/share/doc/loggos/").nth(1);
        let target = link.and_then(|link| link.split('\'').next()?.split_once('#'));
        let Some((path, anchor)) = target else { panic!("{alert} links to no section of the manual") };
        let page = read(&format!("docs/{path}"));
        assert!(has_anchor(&page, anchor), "{alert} links to {path}#{anchor}, which doesn't exist");

        let below_heading = page.lines().skip_while(|line| !is_heading(line, anchor)).skip(1);
        let section = below_heading.take_while(|line| !line.starts_with("##"));
        let script = section
            .flat_map(|line| line.split([' ', '`']))
            .find(|word| word.starts_with("kafka-") && word.ends_with(".sh"));
        assert_eq!(script, None, "the remedy of {alert} needs a JVM");
    }
}

/// Paths in backticks that start with a top-level directory and don't exist. Patterns and commands aren't
/// paths.
fn missing_paths(text: &str) -> Vec<&str> {
    // `target` is build output, which may or may not be there.
    let is_top_level = |name: &str| !["", "..", ".", "target"].contains(&name) && root().join(name).is_dir();
    text.split('`')
        .skip(1)
        .step_by(2)
        .filter(|span| span.split_once('/').is_some_and(|(first, _)| is_top_level(first)))
        .filter(|span| !span.contains([' ', '*', '<']) && !root().join(span).exists())
        .collect()
}

#[test]
fn paths_in_documents_exist() {
    assert_eq!(missing_paths("`src/main.rs`, `src/gone.rs`, `src/*.rs`, `/brokers/ids`"), ["src/gone.rs"]);
    let documents = read_all("md");
    let missing = documents.iter().map(|(path, text)| (path, missing_paths(text)));
    let broken: Vec<_> = missing.filter(|(_, paths)| !paths.is_empty()).collect();
    assert!(broken.is_empty(), "paths that don't exist: {broken:#?}");
}

#[test]
fn the_conformance_page_has_the_reasons_of_the_expected_failures() {
    let [failures, page] = ["tests/conformance/expected_failures.txt", "docs/reference/conformance.md"]
        .map(|path| std::fs::read_to_string(root().join(path)).expect("a file"));
    let reasons = failures.lines().filter(|line| !line.is_empty() && !line.starts_with([' ', '#']));
    let listed = page.lines().filter_map(|line| line.strip_prefix("- "));
    assert_eq!(reasons.collect::<Vec<_>>(), listed.collect::<Vec<_>>());
}

/// The names in the first column of a header's table of files that are no files.
fn missing_files(file: &Path, text: &str) -> Vec<String> {
    let is_header = |line: &str| {
        ["file", "module", "directory"].iter().any(|word| line.starts_with(&format!("//! | {word} |")))
    };
    let cells = text
        .lines()
        .skip_while(|line| !is_header(line))
        .map_while(|line| line.strip_prefix("//! |")?.split('|').next());
    let exists = |name: &&str| {
        let path = children_dir(file).join(name.replace("::", "/"));
        path.exists() || path.with_extension("rs").exists() || file.with_extension("").ends_with(name)
    };
    cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .filter(|name| !exists(name))
        .map(str::to_owned)
        .collect()
}

#[test]
fn tables_in_module_headers_name_files_that_exist() {
    let table = "//! | file | job |\n//! |---|---|\n//! | `api`, [`gone`] | `other` |";
    assert_eq!(missing_files(&root().join("broker/src/lib.rs"), table), ["gone"]);
    let missing = SOURCES.iter().map(|(file, text)| (missing_files(&root().join(file), text), file));
    let broken: Vec<_> = missing.filter(|(names, _)| !names.is_empty()).collect();
    assert!(broken.is_empty(), "tables name files that are not there: {broken:#?}");
}

/// Whether a line cites a numbered design or decision that isn't in docs/internals/decisions.
fn cites_nothing(line: &str, decisions: &[String]) -> bool {
    let words: Vec<&str> =
        line.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    words.windows(2).any(|pair| {
        let is_number = pair[1].trim_start_matches(['C', 'D']).parse::<u32>().is_ok();
        let is_there = || decisions.iter().any(|name| name.starts_with(&format!("{}-", pair[1])));
        ["design", "decision", "decisions"].contains(&pair[0].to_lowercase().as_str())
            && is_number
            && !is_there()
    })
}

#[test]
fn comments_cite_only_decisions_that_exist() {
    let dir = fs::read_dir(root().join("docs/internals/decisions")).expect("a directory").flatten();
    let decisions: Vec<String> = dir.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    assert!(cites_nothing("(decision D4)", &decisions) && !cites_nothing("decision 0002", &decisions));
    let mut broken = Vec::new();
    for (file, text) in SOURCES.iter() {
        let lines = text
            .lines()
            .filter(|line| line.trim_start().starts_with("//") && cites_nothing(line, &decisions));
        broken.extend(lines.map(|line| format!("{}: {line}", file.display())));
    }
    assert!(broken.is_empty(), "references without a target:\n{}", broken.join("\n"));
}

#[test]
fn the_index_has_every_decision_with_its_title() {
    const DIRECTORY: &str = "docs/internals/decisions";
    let index = fs::read_to_string(root().join(DIRECTORY).join("README.md")).expect("the index");
    let mut decisions = read_all("md");
    decisions.retain(|path, _| path.starts_with(DIRECTORY) && !path.ends_with("README.md"));
    assert!(!decisions.is_empty());

    for (path, text) in decisions {
        let heading = text.lines().next().and_then(|line| line.strip_prefix("# ")?.split_once(": "));
        let (number, title) = heading.expect("a decision begins with its number and title");
        let row = format!("| [{number}]({}) | {title} |", path.file_name().expect("a file").display());
        assert!(index.contains(&row), "{DIRECTORY}/README.md lacks the row\n{row}");
    }
}

#[test]
fn dead_links_are_found() {
    let (here, text) =
        (root().join("README.md"), "[a](docs) [b](nowhere.md#part) [c](https://loggos.invalid)");
    assert_eq!(dead_links(&here, text), ["nowhere.md#part"]);
    assert_eq!(dead_links(&here, "## A `b`: c\n[x](#a-b-c) [y](#d) [z](README.md#d)"), ["#d", "README.md#d"]);
}
