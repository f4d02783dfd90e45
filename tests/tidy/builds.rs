//! The binary and the tests share one build, and the client stays light.

use std::collections::BTreeSet;
use std::process::Command;

use crate::sources::{packages, root};

/// Libraries by name and version, each with its features, which commas separate.
type Libraries = BTreeSet<(String, String)>;

/// The libraries that `cargo tree` lists with these arguments.
fn libraries(arguments: &str) -> Libraries {
    let mut command = Command::new(env!("CARGO"));
    command.args(["tree", "--offline", "--prefix", "none", "--format", "{p}|{f}"]);
    let output = command.args(arguments.split(' ')).current_dir(root()).output().expect("Cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8_lossy(&output.stdout);
    let rows = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").split_once('|'));
    rows.map(|(library, features)| (library.to_owned(), features.to_owned())).collect()
}

#[test]
fn tests_share_their_build_with_cargo_run() {
    let binary = libraries("--edges normal,build");
    let tests = libraries("--edges normal,build,dev");
    let rebuilt: Vec<_> = binary.difference(&tests).collect();
    assert!(
        rebuilt.is_empty(),
        "a dev-dependency, perhaps in tests/shared-build, changes the features of {rebuilt:#?}"
    );
}

/// The manifest lines that give the libraries of `part` the features that they have in `whole`.
fn missing_lines(part: &Libraries, whole: &Libraries) -> Vec<String> {
    let differing: BTreeSet<_> = part.difference(whole).map(|(library, _)| library).collect();
    let mut lines = Vec::new();
    for (library, features) in whole.difference(part).filter(|(library, _)| differing.contains(library)) {
        let (name, rest) = library.split_once(" v").expect("a name and a version");
        let version = rest.split([' ', '+']).next().unwrap_or(rest);
        let features: Vec<_> = features.split_terminator(',').collect();
        lines.push(format!(
            "{name} = {{ version = {version:?}, default-features = false, features = {features:?} }}"
        ));
    }
    lines
}

mod system_tests {
    use super::*;

    #[test]
    #[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), ignore = "features differ by platform")]
    fn the_tests_of_one_crate_share_the_whole_build() {
        let mut users = packages();
        users.retain(|_, (_, manifest)| manifest.contains("loggos-shared-build.workspace"));
        assert!(users.contains_key("loggos-broker"));

        // Macros and build scripts have their own features. Once the linked libraries agree, they are the
        // rest.
        for (section, edges) in
            [("dependencies", "normal,no-proc-macro"), ("build-dependencies", "normal,build")]
        {
            let whole = libraries(&format!("--edges {edges}"));
            for name in users.keys() {
                let lines = missing_lines(&libraries(&format!("--edges {edges},dev -p {name}")), &whole);
                assert!(
                    lines.is_empty(),
                    "`cargo test -p {name}` compiles libraries again. \
                     Write under [{section}] in tests/shared-build/Cargo.toml:\n{}",
                    lines.join("\n")
                );
            }
        }
    }
}

#[test]
fn the_client_without_features_is_light_and_needs_no_c_compiler() {
    let client = libraries("--edges normal,build -p loggos-client --no-default-features");
    let crates: BTreeSet<_> = client.iter().map(|(library, _)| library).collect();
    assert!(crates.len() <= 90 && !crates.iter().any(|name| name.starts_with("cc ")), "{crates:#?}");
}
