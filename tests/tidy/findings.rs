//! Every kind of finding has an end-to-end test that provokes it, follows its remedy, and sees it go.

use std::collections::BTreeSet;
use std::path::Path;

use crate::sources::SOURCES;

const KINDS: &str = "toolkit/inspect/src/model/kind.rs";

/// The kinds that no end-to-end test takes all the way, each with the reason.
const EXEMPT: &[(&str, &[&str])] = &[
    ("it never fails", &["Machine"]),
    ("it takes a new control group on the machine that runs the test", &["Memory", "RegistryMemory"]),
    ("it takes a broker of a later version, with a cause of strays that this one lacks", &["Stray"]),
    ("it takes the binary of another release", &["Versions"]),
    ("it comes only after ten minutes on the controller's monotonic clock", &["BalanceStalled"]),
    ("it goes only after 15 minutes on the broker's monotonic clock", &["RefusedClient"]),
    ("it takes more than a GiB of records that wait for their upload", &["TierBacklog"]),
];

/// The variants in the table of [`KINDS`], whose lines are like `NoQuorum = "no_quorum",`.
fn kinds() -> BTreeSet<&'static str> {
    let rows = SOURCES[Path::new(KINDS)].lines().filter_map(|line| line.trim().split_once(" = \""));
    rows.map(|(variant, _)| variant).collect()
}

/// The words after `Kind::` in the end-to-end tests.
fn tested() -> BTreeSet<&'static str> {
    let is_test = |file: &Path| file.starts_with("tests/e2e") && !file.starts_with("tests/e2e/support");
    let tests = SOURCES.iter().filter(|(file, _)| is_test(file));
    let rests = tests.flat_map(|(_, text)| text.split("Kind::").skip(1));
    rests.filter_map(|rest| rest.split(|character: char| !character.is_alphanumeric()).next()).collect()
}

#[test]
fn each_kind_of_finding_has_a_test_of_its_remedy() {
    let kinds = kinds();
    assert!(kinds.contains("NoQuorum"), "{KINDS} has no table");

    let exempt: BTreeSet<&str> = EXEMPT.iter().flat_map(|(_, kinds)| kinds.iter().copied()).collect();
    let untested: BTreeSet<&str> = kinds.difference(&tested()).copied().collect();
    let differences = Vec::from_iter(untested.symmetric_difference(&exempt));
    assert!(
        differences.is_empty(),
        "each needs either a test (see tests/e2e/support/doctor.rs) or an exemption, but not both: {differences:?}"
    );
}
