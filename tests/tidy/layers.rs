//! The order of our crates, checked against their manifests.

use std::path::Path;

use crate::sources::packages;

/// The layers, lowest first. A crate belongs to the longest directory here that holds it. It may depend on
/// that directory's crates and on lower layers. Only its tests may use the rest of its layer, or `tests/`.
const LAYERS: &[&[&str]] = &[
    &["libs/boxed", "libs/dial", "libs/platform", "libs/sync"],
    &["protocol", "libs/storage", "libs/trust"],
    &["libs"],
    &["client", "coordinator"],
    &["broker"],
    &["toolkit"],
    &["services"],
    &["tools"],
    &[BINARY],
    &["tests"],
    &["benches"],
];
/// The binary's manifest lies in the root.
const BINARY: &str = "";

/// Crates that are compiled last, and the only crates that may wait for them (decision 0068).
const ONLY_USERS: &[(&str, &[&str])] =
    &[("broker", &["services/embedded", BINARY, "benches"]), ("services/embedded", &[BINARY])];

/// The height of a crate's layer, and its directory there.
fn layer_of(package: &Path) -> (usize, &'static str) {
    let entries =
        LAYERS.iter().enumerate().flat_map(|(height, layer)| layer.iter().map(move |dir| (height, *dir)));
    let holders = entries.filter(|(_, dir)| package.starts_with(dir));
    holders.max_by_key(|(_, dir)| dir.len()).expect("the root holds every crate")
}

fn may_depend(user: &Path, used: &Path, is_for_tests: bool) -> bool {
    if let Some((_, users)) = ONLY_USERS.iter().find(|(dir, _)| used == Path::new(dir)) {
        return users.iter().any(|dir| user == Path::new(dir));
    }

    let (user_height, user_dir) = layer_of(user);
    let (used_height, used_dir) = layer_of(used);
    if is_for_tests {
        used_height <= user_height || used_dir == "tests"
    } else {
        used_height < user_height || used_dir == user_dir
    }
}

#[test]
fn crates_depend_only_on_lower_layers() {
    for (user, used) in [
        ("libs/schema", "client"),
        ("client", "coordinator"),
        ("tools/load", "broker"),
        (BINARY, "tests/seeds"),
    ] {
        assert!(!may_depend(Path::new(user), Path::new(used), false), "{user} on {used}");
    }

    let packages = packages();
    let mut broken = Vec::new();
    for (user, manifest) in packages.values() {
        let mut is_for_tests = false;
        for line in manifest
            .lines()
            .skip_while(|line| *line != "[package]")
            .take_while(|line| !line.starts_with("[profile"))
        {
            if line.starts_with('[') {
                is_for_tests = line.ends_with("dev-dependencies]");
            }

            let name = line.split(['.', ' ']).next().unwrap_or_default();
            if packages.get(name).is_some_and(|(used, _)| !may_depend(user, used, is_for_tests)) {
                broken.push(format!("{}: {name}", user.join("Cargo.toml").display()));
            }
        }
    }
    assert!(broken.is_empty(), "dependencies against the layers: {broken:#?}");
}
