//! Every test belongs to a scheduled run, and the files by which `tests/select` chooses tests stay true.

use serde_json::Value;

use crate::sources::{production, root};
use crate::test_names;

const SUBJECTS: &str = include_str!("../subjects.toml");
const SECONDS: &str = include_str!("../seconds.txt");

/// A filter set that names a renamed test or module would choose nothing, without an error.
#[test]
fn the_subjects_name_only_what_exists_and_cover_the_product() {
    let file: Value = toml::from_str(SUBJECTS).expect("TOML");
    let subjects = file["subjects"].as_object().expect("a table").values();
    let paths = subjects.clone().flat_map(|subject| subject["paths"].as_array().expect("a list"));
    let paths = Vec::from_iter(paths.filter_map(Value::as_str));

    let filter_sets =
        subjects.map(|subject| &subject["tests"]).chain(file["broad"].as_object().expect("a table").values());
    let terms = filter_sets.filter_map(Value::as_str).flat_map(str::split_whitespace);
    let patterns = terms.filter_map(|term| term.strip_prefix("test("));
    let words =
        patterns.flat_map(|pattern| pattern.split(|letter: char| !letter.is_alphanumeric() && letter != '_'));
    let tests = test_names::all();
    let mut stale = Vec::from_iter(words.filter(|word| !tests.iter().any(|test| test.name.contains(word))));

    let exists = |prefix: &str| {
        let (directory, start) = prefix.rsplit_once('/').unwrap_or((".", prefix));
        let mut entries = std::fs::read_dir(root().join(directory)).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with(start))
    };
    stale.extend(paths.iter().filter(|prefix| !exists(prefix)));
    assert!(stale.is_empty(), "tests/subjects.toml names what doesn't exist: {stale:?}");

    let mut sources = production().map(|(file, _)| file.to_string_lossy());
    let uncovered = sources.find(|file| !paths.iter().any(|path| file.starts_with(path)));
    assert_eq!(uncovered, None, "add its crate to a subject of tests/subjects.toml");
}

/// The gate runs every test without recorded seconds, so many of those would lengthen it unnoticed.
#[test]
fn nearly_all_end_to_end_tests_have_their_seconds() {
    let tests = test_names::all().into_iter().filter(|test| test.is_end_to_end() && !test.is_ignored);
    let count = tests.filter(|test| !SECONDS.contains(&format!(" {}\n", test.name))).count();
    assert!(count <= 50, "{count} end-to-end tests have no seconds; run `make record-seconds`");
}

mod with_peers {
    use std::path::Path;
    use std::process::Command;

    use super::*;

    /// The output of a script that must succeed. A nested nextest must not inherit this run's options.
    fn bash(directory: &Path, script: &str) -> String {
        let script = format!("unset ${{!NEXTEST*}}; {script}");
        let output =
            Command::new("bash").args(["-ec", &script]).current_dir(directory).output().expect("bash");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// `long_runs.rs` has the ignored tests. Without the feature, the listing would compile the gate's build.
    #[cfg(feature = "librdkafka-tests")]
    #[test]
    fn every_test_that_is_not_ignored_belongs_to_the_gate_or_to_the_broad_tests() {
        let Some(_) = loggos_harness::python() else { return };
        let list = "for target in test test-{system,peers,root,broad}; do tests/run $target --list; done";
        let scheduled = bash(&root(), &format!("export LOGGOS_FULL_BUILD=true; {list}"));

        for test in test_names::all().iter().filter(|test| !test.is_ignored) {
            if test.is_end_to_end() {
                assert_eq!(scheduled.lines().filter(|name| *name == test.name).count(), 1, "{test:?}");
            } else {
                // The sources give the whole name only of an end-to-end test.
                let function = test.name.rsplit("::").next().expect("a name");
                assert!(scheduled.contains(&format!("{function}\n")), "no make target runs {test:?}");
            }
        }
    }

    const REPOSITORY: &str = r#"
        mkdir -p src docs tools/agent/src tests/outside tests/e2e/{queues,console,tools}
        touch src/lib.rs tools/agent/src/{lib,tail}.rs tests/e2e/queues/fixture.rs
        printf 'workspace.members = ["tools/agent"]\npackage.name = "whole"' >Cargo.toml
        echo 'package.name = "agent"' >tools/agent/Cargo.toml
        echo '#[test] use crate::queues::{fixture};' >tests/e2e/console/pages.rs
        echo '#[test] "../docs/start.md"' | tee tests/outside/main.rs >tests/e2e/tools/guides.rs
        printf '0.5 tools::guides::cheap\n500.0 tools::guides::costly' >tests/seconds.txt
        echo 'subjects.agent = { paths = ["tools/agent/"], tests = "test(shipping)" }' >tests/subjects.toml
        git init && git add . && git -c user.name=test -c user.email=test@localhost commit --no-gpg-sign -m first
    "#;

    #[test]
    fn a_change_chooses_its_crates_its_subjects_and_the_readers_of_its_files() {
        let Some(_) = loggos_harness::python() else { return };
        let repository = tempfile::tempdir().expect("a directory");
        let repository = repository.path();
        std::fs::create_dir(repository.join("tests")).expect("a directory");
        std::fs::copy(root().join("tests/select"), repository.join("tests/select")).expect("a copy");
        bash(repository, REPOSITORY);
        let assert_chooses = |change: &str, expected: &[&str], unexpected: &[&str]| {
            let chosen = bash(repository, &format!("{change}; tests/select changed HEAD 'all()'"));
            assert!(expected.iter().all(|term| chosen.contains(term)), "{chosen}");
            assert!(!unexpected.iter().any(|term| chosen.contains(term)), "{chosen}");
        };

        // A check of no change, or against a misspelt commit, must not pass.
        bash(repository, "! tests/select changed HEAD 'all()' && ! tests/select changed misspelt 'all()'");

        let of_guide = ["package(whole)", "^tools::guides::", "| (binary(outside)))", "guides::cheap"];
        assert_chooses("touch docs/start.md", &of_guide, &["agent", "shipping", "costly"]);

        let of_agent = ["package(agent)", "rdeps(agent)", "test(shipping)"];
        assert_chooses("git mv tools/agent/src/tail.rs docs", &of_agent, &["queues", "console"]);
        assert_chooses("echo >tests/e2e/queues/fixture.rs", &["^queues::/", "^console::pages::"], &[]);
    }
}
