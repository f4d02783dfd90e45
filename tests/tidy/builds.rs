//! A profile compiles each shipped library once, the release's are optimised, and the client stays light.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::sources::{packages, root};

/// The package of the binary. Its features may differ, because nothing depends on it.
const BINARY: &str = "loggos";

/// Cargo selects the features of a library twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    /// It is linked into the programs.
    Target,
    /// It serves macros and build scripts. Other features compile these again, and with them their users.
    Host,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Library {
    side: Side,
    name: String,
    version: String,
}

/// The features of each library, which commas separate.
type Build = BTreeMap<Library, String>;

/// The libraries that `cargo tree` lists with these arguments.
fn libraries(arguments: &str) -> Build {
    let mut command = Command::new(env!("CARGO"));
    command.args(["tree", "--offline", "--charset", "ascii", "--format", "{p}#{f}"]);
    // Without a target, Cargo may list a library's dependencies for only one of its sides.
    command.args(["--target", "host-tuple"]);
    let output = command.args(arguments.split_whitespace()).current_dir(root()).output().expect("Cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    parse(&String::from_utf8_lossy(&output.stdout))
}

fn parse(tree: &str) -> Build {
    const INDENT: usize = 4;
    let mut build = Build::new();
    // The side of each ancestor, and of the section that its next children are in.
    let mut ancestors: Vec<(Side, Side)> = Vec::new();

    for line in tree.lines().filter(|line| !line.is_empty()) {
        let text = line.trim_start_matches([' ', '|', '`', '-']);
        let depth = (line.len() - text.len()) / INDENT;
        let Some((package, features)) = text.trim_end_matches(" (*)").rsplit_once('#') else {
            let (own, section) = &mut ancestors[depth];
            *section = if text == "[build-dependencies]" { Side::Host } else { *own };
            continue;
        };

        ancestors.truncate(depth);
        let inherited = ancestors.last().map_or(Side::Target, |(_, section)| *section);
        let side = if package.contains("(proc-macro)") { Side::Host } else { inherited };
        ancestors.push((side, side));

        let (name, rest) = package.split_once(" v").expect("a name and a version");
        let version = rest.split([' ', '+']).next().unwrap_or(rest);
        let library = Library { side, name: name.to_owned(), version: version.to_owned() };
        build.insert(library, features.to_owned());
    }
    build
}

/// What `cargo build` and `make build` compile.
fn shipped() -> Build {
    libraries("--edges normal,build")
}

/// For each shipped library that has other features in `build`, the manifest line of the shipped ones.
fn rebuilt(shipped: &Build, build: &Build) -> Vec<String> {
    let mut lines = Vec::new();
    for (library, features) in shipped.iter().filter(|(library, _)| library.name != BINARY) {
        let Some(other) = build.get(library).filter(|other| *other != features) else { continue };

        let Library { side, name, version } = library;
        let section = if *side == Side::Host { "build-dependencies" } else { "dependencies" };
        let features: Vec<_> = features.split_terminator(',').collect();
        let value = format!("{{ version = {version:?}, default-features = false, features = {features:?} }}");
        lines.push(format!("[{section}] {name} = {value} # but it has {other:?}"));
    }
    lines
}

/// Fails if the tests or benchmarks of Cargo's `selection` of packages compile a shipped library again.
fn assert_shared(shipped: &Build, selection: &str) {
    let lines = rebuilt(shipped, &libraries(&format!("--edges normal,build,dev {selection}")));
    assert!(
        lines.is_empty(),
        "`cargo test {selection}` compiles libraries again. Give the crate the dev-dependency loggos-shared-build, \
         add a missing feature to tests/shared-build/Cargo.toml, or remove a further one from the \
         dev-dependency that has it:\n{}",
        lines.join("\n")
    );
}

#[test]
fn tests_share_their_build_with_cargo_run() {
    assert_shared(&shipped(), "");
}

#[test]
fn only_other_features_on_the_same_side_rebuild_a_library() {
    let tree = |linked: &str, for_macros: &str, for_scripts: &str| {
        parse(&format!(
            "app v1.0.0 (/app)#\n\
             |-- derive v1.0.0 (proc-macro)#\n\
             |   `-- syn v2.0.0#{for_macros}\n\
             `-- parser v1.0.0#{linked} (*)\n\
             [build-dependencies]\n\
             `-- {for_scripts}\n"
        ))
    };
    let shipped = tree("std", "full", "cc v1.0.0#");
    let count = |build| rebuilt(&shipped, &build).len();

    assert_eq!(count(tree("std", "full", "parser v1.0.0#alloc")), 0);
    assert_eq!(count(tree("alloc,std", "full", "cc v1.0.0#")), 1);
    assert_eq!(count(tree("std", "fold,full", "cc v1.0.0#parallel")), 2);
}

/// The packages that the Makefile's calls of Cargo select with `-p`, other than for lints.
fn selections_of_the_makefile() -> BTreeSet<String> {
    let makefile = std::fs::read_to_string(root().join("Makefile")).expect("the Makefile");
    let compiles = |line: &&str| line.contains("$(CARGO) ") && !line.contains("$(CARGO) clippy");
    let selection = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        Vec::from_iter(words.windows(2).filter(|pair| pair[0] == "-p").map(|pair| pair.join(" "))).join(" ")
    };
    makefile.lines().filter(compiles).map(selection).collect()
}

fn is_imported_by_a_library(name: &str) -> bool {
    let importers = libraries(&format!("--edges normal --depth 1 --invert {name}"));
    importers.keys().any(|importer| importer.name != name && importer.name != BINARY)
}

/// The crates that `profile` of this manifest leaves unoptimised, although a library imports them.
fn imported_at_level_0(manifest: &str, profile: &str) -> Vec<String> {
    let manifest: serde_json::Value = toml::from_str(manifest).expect("TOML");
    let overrides = manifest["profile"][profile]["package"].as_object().into_iter().flatten();
    let unoptimised = overrides.filter(|(_, settings)| settings["opt-level"] == 0).map(|(name, _)| name);
    unoptimised.filter(|name| is_imported_by_a_library(name)).cloned().collect()
}

/// A crate that is optimised for size runs its dependencies' copies of generic functions, even `Vec::deref`.
#[test]
fn no_library_of_a_release_imports_an_unoptimised_crate() {
    for profile in ["release", "dist"] {
        assert_eq!(imported_at_level_0(include_str!("../../Cargo.toml"), profile), [""; 0], "{profile}");
    }
}

mod system_tests {
    use super::*;

    #[test]
    #[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), ignore = "features differ by platform")]
    fn every_make_target_and_benchmark_shares_the_shipped_libraries() {
        let mut selections = selections_of_the_makefile();
        assert!(selections.contains("-p loggos-benches"), "{selections:?}");

        // The most that `tests/run`, the long runs and the soak select, and the least that the soak does.
        // Further packages only add features, so every selection between the two shares the build too.
        selections.insert("--workspace --features librdkafka-tests".to_owned());
        selections.insert(format!("-p {BINARY}"));

        let shipped = shipped();
        selections.iter().for_each(|selection| assert_shared(&shipped, selection));
    }

    #[test]
    #[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), ignore = "features differ by platform")]
    fn the_tests_of_one_crate_share_the_whole_build() {
        let packages = packages();
        assert!(packages.contains_key("loggos-broker"));

        let shipped = shipped();
        packages.keys().for_each(|name| assert_shared(&shipped, &format!("-p {name}")));
    }

    #[test]
    fn the_rule_for_level_0_can_fail() {
        let manifest = "[profile.release.package]\n\
                        clap_builder.opt-level = 0\n\
                        clap_mangen.opt-level = 0\n\
                        tokio.opt-level = 2";
        assert_eq!(imported_at_level_0(manifest, "release"), ["clap_builder"]);
    }
}

#[test]
fn the_client_without_features_is_light_and_needs_no_c_compiler() {
    let client = libraries("--edges normal,build -p loggos-client --no-default-features");
    let crates: BTreeSet<_> = client.keys().map(|library| (&library.name, &library.version)).collect();
    assert!(crates.len() <= 90 && !crates.iter().any(|(name, _)| *name == "cc"), "{crates:#?}");
}
