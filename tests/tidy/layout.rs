//! The servers can be read by their names and folders.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::cycles::{paths, shortest_cycle};
use crate::sources::{children_dir, code_lines, is_test, production};

const LOG: &str = "broker/log/src";
const SERVER_CRATES: [&str; 4] = ["broker/src", LOG, "broker/control/src", "coordinator/src"];

/// A folder with more modules than this hides its subjects.
const MODULES_LIMIT: usize = 35;

/// The log's folders of which a `Log` is built.
const LOG_COMPONENTS: [&str; 5] = ["files", "segment", "flush", "producers", "integrity"];

fn server_files() -> impl Iterator<Item = (&'static PathBuf, &'static String)> {
    production().filter(|(file, _)| SERVER_CRATES.iter().any(|dir| file.starts_with(dir)))
}

/// The type that a line declares, if other modules can see that type.
fn visible_type(line: &str) -> Option<&str> {
    let after_pub = line.strip_prefix("pub")?;
    let item = if after_pub.starts_with('(') { after_pub.split_once(')')?.1 } else { after_pub };
    let rest = [" struct ", " enum ", " trait ", " type "].iter().find_map(|word| item.strip_prefix(word))?;
    rest.split(|character: char| !character.is_alphanumeric()).next()
}

#[test]
fn no_two_visible_types_share_a_name() {
    assert_eq!(visible_type("pub(in crate::a) struct B<'a>(&'a u8);"), Some("B"));
    assert_eq!(visible_type("struct B;"), None);

    let mut homes: BTreeMap<&str, Vec<&PathBuf>> = BTreeMap::new();
    for (file, text) in server_files() {
        for name in text.lines().filter_map(visible_type) {
            homes.entry(name).or_default().push(file);
        }
    }
    assert!(homes.contains_key("Log"));

    homes.retain(|_, files| files.len() > 1);
    assert!(homes.is_empty(), "give each of these types a name that says what it is: {homes:#?}");
}

#[test]
fn folders_have_few_modules() {
    let mut counts: BTreeMap<PathBuf, usize> = BTreeMap::new();
    for (file, _) in server_files() {
        let folder = children_dir(file).parent().expect("a module lies in a folder").to_owned();
        *counts.entry(folder).or_default() += 1;
    }

    counts.retain(|_, count| *count > MODULES_LIMIT);
    assert!(counts.is_empty(), "group these folders' modules by subject: {counts:#?}");
}

fn paths_in(text: &str) -> Vec<String> {
    paths(&String::from_iter(code_lines(text).flat_map(|(_, line)| [line, " "])))
}

/// What each of the log's top-level modules takes from the crate's root. A name that `lib.rs` imports counts
/// as the module that it comes from, and an item of `lib.rs` itself stands under its own name.
fn log_imports() -> BTreeMap<PathBuf, BTreeSet<PathBuf>> {
    let (_, root) = production().find(|(file, _)| **file == Path::new(LOG).join("lib.rs")).expect("lib.rs");
    let root_paths = paths_in(root);
    let origin = |name: &str| {
        let import = root_paths.iter().find(|path| path.ends_with(&format!("::{name}")));
        let is_type = name.starts_with(char::is_uppercase);
        match import {
            Some(path) if is_type => PathBuf::from(path.split("::").next().expect("a path")),
            _ => PathBuf::from(name),
        }
    };

    let mut imports: BTreeMap<PathBuf, BTreeSet<PathBuf>> = BTreeMap::new();
    for (file, text) in production().filter(|(file, _)| file.starts_with(LOG) && !is_test(file)) {
        let module = children_dir(file.strip_prefix(LOG).expect("a file of the log"));
        let Some(top) = module.iter().next() else { continue };
        let up_to_root = "super::".repeat(module.iter().count());

        for path in paths_in(text) {
            let Some(rest) = path.strip_prefix("crate::").or(path.strip_prefix(&up_to_root)) else {
                continue;
            };
            let used = origin(rest.split("::").next().expect("a path"));
            if used != top {
                imports.entry(top.into()).or_default().insert(used);
            }
        }
    }
    imports
}

#[test]
fn the_logs_folders_have_no_cycle_and_its_components_dont_know_it() {
    let mut imports = log_imports();
    assert!(imports[Path::new("dir")].contains(Path::new("Log")));
    assert!(imports[Path::new("flush")].contains(Path::new("log_core")), "a re-export is followed");

    // A log is built of its components, so a component that reaches `Log` closes a cycle.
    imports.insert("Log".into(), LOG_COMPONENTS.map(PathBuf::from).into());
    let cycle = shortest_cycle(&imports);
    assert!(cycle.is_none(), "each imports the next, and the last the first: {cycle:#?}");
}
