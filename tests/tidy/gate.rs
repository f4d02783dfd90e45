//! The gate stays short, and the table of the tests that it leaves out stays true.

use std::process::Command;

use crate::sources::root;
use crate::test_names;

/// The gate's end-to-end tests of the servers, and those of the tools. Don't raise either number: to add a
/// test, move another of its kind to tests/broad-tests.txt. So no tool's test can displace a server's.
const SERVER_TESTS: usize = 578;
const TOOL_TESTS: usize = 87;

/// The directories of tests/e2e that test the tools. All others test the servers.
const TOOL_MODULES: [&str; 4] = ["console::", "moving::", "shipping::", "tools::"];

const TABLE: &str = include_str!("../broad-tests.txt");

/// The words after `key` in the lines of one suite, or of the whole table.
fn values<'a>(text: &'a str, key: &str) -> Vec<&'a str> {
    let rows = text.lines().filter(|line| line.split_whitespace().next() == Some(key));
    rows.flat_map(|line| line.split_whitespace().skip(1)).collect()
}

/// The beginnings of names that the suites of end-to-end tests have after `key`.
fn end_to_end_prefixes(key: &str) -> Vec<&'static str> {
    let suites = TABLE.split("\n[").filter(|suite| values(suite, "binary").is_empty());
    suites.flat_map(|suite| values(suite, key)).collect()
}

/// The end-to-end tests that are not ignored.
fn end_to_end_tests() -> Vec<String> {
    let tests = test_names::all().into_iter().filter(|test| test.is_end_to_end() && !test.is_ignored);
    tests.map(|test| test.name).collect()
}

fn begins_with(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

#[test]
fn a_new_end_to_end_test_displaces_an_old_one_of_its_kind() {
    let broad = end_to_end_prefixes("broad");
    let kept = end_to_end_prefixes("gate");
    let mut tests = end_to_end_tests();
    tests.retain(|name| !begins_with(name, &broad) || begins_with(name, &kept));

    let of_tools = tests.iter().filter(|name| begins_with(name, &TOOL_MODULES)).count();
    let of_servers = tests.len() - of_tools;
    for (kind, count, cap) in [("servers", of_servers, SERVER_TESTS), ("tools", of_tools, TOOL_TESTS)] {
        assert!(
            count <= cap,
            "the gate has {count} end-to-end tests of the {kind}, but room for {cap}; list some of that kind in \
             tests/broad-tests.txt"
        );

        // A renamed test, or a misspelt line of the table, would otherwise leave the gate unnoticed.
        assert!(
            count == cap,
            "the gate has only {count} of its {cap} end-to-end tests of the {kind}; if that is intended, lower the \
             number"
        );
    }
}

/// Otherwise a renamed test would leave the gate unnoticed, and a moved directory would lose its suite.
#[test]
fn the_table_names_only_tests_and_paths_that_exist() {
    let tests = test_names::all();
    let mut stale = [values(TABLE, "broad"), values(TABLE, "gate")].concat();
    stale.retain(|prefix| *prefix != "*" && !tests.iter().any(|test| test.name.contains(prefix)));

    let exists = |prefix: &str| {
        let (directory, start) = prefix.rsplit_once('/').unwrap_or((".", prefix));
        let mut entries = std::fs::read_dir(root().join(directory)).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with(start))
    };
    stale.extend(values(TABLE, "paths").into_iter().filter(|prefix| !exists(prefix)));

    assert!(stale.is_empty(), "tests/broad-tests.txt names what doesn't exist: {stale:?}");
}

mod system_tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    fn run(directory: &Path, program: impl AsRef<Path>, arguments: &str) -> String {
        let mut command = Command::new(program.as_ref());
        let output = command.args(arguments.split(' ')).current_dir(directory).output().expect("it starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    #[test]
    fn a_change_selects_the_suites_of_its_paths_and_an_unlisted_path_all() {
        let repository = tempfile::tempdir().expect("a directory");
        let repository = repository.path();
        let write = |path: &str| {
            let path = repository.join(path);
            fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
            fs::write(path, "text").expect("a file");
        };
        write("tools/agent/src/lib.rs");
        fs::create_dir(repository.join("tests")).expect("a directory");
        for file in ["tests/broad", "tests/broad-tests.txt"] {
            fs::copy(root().join(file), repository.join(file)).expect("a copy");
        }
        run(repository, "git", "init --quiet");
        run(repository, "git", "add .");
        run(
            repository,
            "git",
            "-c user.name=test -c user.email=test@localhost commit --no-gpg-sign -m first",
        );
        let changed = || run(repository, "bash", "tests/broad changed HEAD");

        write("docs/new.md");
        assert_eq!(changed(), "");

        run(repository, "git", "mv tools/agent/src/lib.rs docs/lib.rs");
        assert_eq!(changed(), "agent\n");

        write("protocol/src/new.rs");
        assert_eq!(changed(), run(repository, "bash", "tests/broad suites"));
    }
}
