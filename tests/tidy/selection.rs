//! Every test belongs to a scheduled run, and the files by which `tests/select` chooses tests stay true.

use std::collections::BTreeSet;
use std::fs;

use serde::Deserialize;

use crate::sources::{packages, root};
use crate::test_names;

const SUBJECTS: &str = include_str!("../subjects.toml");
const SECONDS: &str = include_str!("../seconds.txt");

/// The gate runs every test without recorded seconds, so too many of those would lengthen it unnoticed.
const UNRECORDED_MAX: usize = 50;

#[derive(Deserialize)]
struct SubjectsFile {
    broad: BroadFilters,
    subject: Vec<Subject>,
}

#[derive(Deserialize)]
struct BroadFilters {
    features: String,
    kept: String,
}

#[derive(Deserialize)]
struct Subject {
    paths: Vec<String>,
    tests: String,
}

fn subjects_file() -> SubjectsFile {
    toml::from_str(SUBJECTS).expect("the subjects")
}

/// The words in the `test(…)` terms of a filter set, without those of `binary(…)` and `package(…)`.
fn words_of_test_names(filter_set: &str) -> Vec<&str> {
    let mut words = Vec::new();
    let mut pieces =
        filter_set.split(|letter: char| !letter.is_ascii_alphanumeric() && !"_-".contains(letter));

    while let Some(piece) = pieces.next() {
        match piece {
            "binary" | "package" => _ = pieces.next(),
            "" | "-" | "test" => {}
            word => words.push(word),
        }
    }
    words
}

/// A filter set that names a renamed test or module would choose nothing, without an error.
#[test]
fn the_subjects_name_only_tests_and_paths_that_exist() {
    let SubjectsFile { broad, subject: subjects } = subjects_file();
    let tests = test_names::all();

    let filter_sets = subjects.iter().map(|subject| &subject.tests).chain([&broad.features, &broad.kept]);
    let mut stale = Vec::from_iter(filter_sets.flat_map(|filter_set| words_of_test_names(filter_set)));
    stale.retain(|word| !tests.iter().any(|test| test.name.contains(word)));

    let exists = |prefix: &str| {
        let (directory, start) = prefix.rsplit_once('/').unwrap_or((".", prefix));
        let mut entries = fs::read_dir(root().join(directory)).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with(start))
    };
    let paths = subjects.iter().flat_map(|subject| &subject.paths);
    stale.extend(paths.map(String::as_str).filter(|prefix| !exists(prefix)));

    assert!(stale.is_empty(), "tests/subjects.toml names what doesn't exist: {stale:?}");
}

#[test]
fn every_crate_of_the_product_has_a_subject() {
    let paths = Vec::from_iter(subjects_file().subject.into_iter().flat_map(|subject| subject.paths));

    let mut without = Vec::new();
    for (directory, _) in packages().values() {
        let sources = format!("{}/src/", directory.display());
        let sources = sources.trim_start_matches('/');
        let is_product = !sources.starts_with("tests/") && !sources.starts_with("benches/");
        if is_product && !paths.iter().any(|path| sources.starts_with(path)) {
            without.push(sources.to_owned());
        }
    }
    assert!(without.is_empty(), "add these to a subject of tests/subjects.toml: {without:?}");
}

#[test]
fn nearly_all_end_to_end_tests_have_their_seconds() {
    let recorded = BTreeSet::from_iter(SECONDS.lines().filter_map(|line| Some(line.split_once(' ')?.1)));
    let mut unrecorded = test_names::all();
    unrecorded
        .retain(|test| test.is_end_to_end() && !test.is_ignored && !recorded.contains(test.name.as_str()));

    let count = unrecorded.len();
    assert!(count <= UNRECORDED_MAX, "{count} end-to-end tests have no seconds; run `make record-seconds`");
}

mod with_peers {
    use std::path::Path;
    use std::process::{Command, Output};

    use loggos_harness::have;

    use super::*;

    fn run(directory: &Path, line: &str) -> Output {
        let mut command = Command::new("env");
        // A nested nextest would otherwise take the profile and the options of the one that runs this test.
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("NEXTEST")) {
            command.env_remove(name);
        }
        command.args(line.split(' ')).current_dir(directory).output().expect("env starts")
    }

    fn stdout_of(directory: &Path, line: &str) -> String {
        let output = run(directory, line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// `long_runs.rs` has the ignored tests, and checks that a long run makes `test-broad`. Without the
    /// feature, the listing would first compile the gate's build.
    #[cfg(feature = "librdkafka-tests")]
    #[test]
    fn every_test_that_is_not_ignored_belongs_to_the_gate_or_to_the_broad_tests() {
        if !have("python3") {
            return;
        }

        let mut scheduled = String::new();
        for target in ["test", "test-system", "test-peers", "test-root", "test-broad"] {
            scheduled += &stdout_of(&root(), &format!("LOGGOS_FULL_BUILD=true tests/run {target} --list"));
        }

        // The sources give the whole name only of an end-to-end test.
        let function_of = |name: &'_ str| name.rsplit("::").next().unwrap_or(name).to_owned();
        let names = BTreeSet::from_iter(scheduled.lines());
        let functions = BTreeSet::from_iter(scheduled.lines().map(function_of));

        let mut left_out = test_names::all();
        left_out.retain(|test| !test.is_ignored && !names.contains(test.name.as_str()));
        left_out.retain(|test| test.is_end_to_end() || !functions.contains(&function_of(&test.name)));
        assert!(left_out.is_empty(), "no make target runs these: {left_out:#?}");

        let mut repeated = test_names::all();
        repeated.retain(|test| scheduled.lines().filter(|name| *name == test.name).count() > 1);
        assert!(repeated.is_empty(), "several make targets run these: {repeated:#?}");
    }

    #[test]
    fn a_change_chooses_its_crates_its_subjects_and_the_readers_of_its_files() {
        if !have("git") || !have("python3") {
            return;
        }

        let repository = tempfile::tempdir().expect("a directory");
        let repository = repository.path();
        let write = |path: &str, text: &str| {
            let path = repository.join(path);
            fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
            fs::write(path, text).expect("a file");
        };
        write("Cargo.toml", "workspace.members = ['tools/agent']\npackage.name = 'whole'\n");
        write("src/lib.rs", "");
        write("tools/agent/Cargo.toml", "package.name = 'agent'\n");
        write("tools/agent/src/lib.rs", "");
        write("tools/agent/src/tail.rs", "// The tail.");
        write("tests/e2e/queues/fixture.rs", "");
        write("tests/e2e/console/pages.rs", "use crate::queues::{fixture};\n#[test]");
        write("tests/e2e/tools/guides.rs", "#[test]\n\"docs/start.md\"");
        write("tests/outside/main.rs", "include_str!(\"../../docs/start.md\")");
        write("tests/seconds.txt", "0.5 tools::guides::cheap\n500.0 tools::guides::costly\n");
        write("tests/subjects.toml", "[[subject]]\npaths = ['tools/agent/']\ntests = 'test(shipping)'\n");
        fs::copy(root().join("tests/select"), repository.join("tests/select")).expect("a copy");

        stdout_of(repository, "git init --quiet");
        stdout_of(repository, "git add .");
        stdout_of(
            repository,
            "git -c user.name=test -c user.email=test@localhost commit --no-gpg-sign -m first",
        );
        let select = "tests/select changed HEAD all()";
        let assert_chooses = |expected: &[&str], unexpected: &[&str]| {
            let chosen = stdout_of(repository, select);
            assert!(expected.iter().all(|term| chosen.contains(term)), "{chosen}");
            assert!(!unexpected.iter().any(|term| chosen.contains(term)), "{chosen}");
        };

        assert!(!run(repository, select).status.success(), "a check of no change must not pass");
        assert!(!run(repository, "tests/select changed misspelt all()").status.success());

        write("docs/start.md", "");
        assert_chooses(
            &["package(whole)", "^tools::guides::", "| (binary(outside)))", "guides::cheap"],
            &["agent", "shipping", "costly"],
        );

        stdout_of(repository, "git mv tools/agent/src/tail.rs docs/tail.rs");
        assert_chooses(&["package(agent)", "rdeps(agent)", "test(shipping)"], &["queues", "console"]);

        write("tests/e2e/queues/fixture.rs", "// Changed.");
        assert_chooses(&["^queues::/", "^console::pages::"], &[]);
    }
}
