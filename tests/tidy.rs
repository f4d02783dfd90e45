//! House rules as a test: who may name whom, what a pure room may not touch, how long a file may get, and words
//! that say nothing. The rules and their reasons stand in docs/ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// A file longer than this has outgrown its name (tests and generated tables aside).
const LINES_LIMIT: usize = 600;
/// File names that say nothing about what is inside.
const EMPTY_NAMES: [&str; 7] = ["utils", "util", "common", "helpers", "helper", "manager", "misc"];

/// Crates that a crate may name among ours, and what it may never name at all.
const CRATES: [(&str, &[&str], &[&str]); 7] = [
    ("protocol", &[], &["tokio", "std::fs", "std::net", "std::thread", "Instant::now", "SystemTime::now"]),
    ("storage", &[], &["tokio", "std::net", "loggos_protocol"]),
    ("trust", &[], &["loggos_protocol"]),
    (
        "coordinator",
        &["loggos_protocol", "loggos_trust", "loggos_storage"],
        &["loggos_client", "loggos_broker"],
    ),
    ("client/registry", &["loggos_protocol", "loggos_trust"], &["loggos_client"]),
    (
        "client",
        &["loggos_protocol", "loggos_trust", "loggos_registry"],
        &["loggos_coordinator", "loggos_broker", "loggos_storage"],
    ),
    (
        "broker",
        &["loggos_protocol", "loggos_storage", "loggos_trust", "loggos_registry", "loggos_client"],
        &["loggos_coordinator"],
    ),
];

/// Edges between rooms of one crate that must not exist: no file under the first path names the second.
const FORBIDDEN_EDGES: &[(&str, &str, &str)] = &[
    ("coordinator/src/paxos", "crate::tree", "votes are opaque bytes"),
    ("coordinator/src/tree", "crate::paxos", "the tree knows no ballot"),
    ("coordinator/src/tree", "crate::server", "the tree knows no connection"),
    ("coordinator/src/tree", "crate::ledger", "the tree touches no disk"),
    ("coordinator/src/driver", "crate::server", "sockets call the driver, never the reverse"),
    ("coordinator/src/wire", "crate::driver", "it lies below driver and server"),
    ("coordinator/src/wire", "crate::server", "it lies below driver and server"),
    ("coordinator/src/peer", "crate::driver", "it lies below driver and server"),
    ("coordinator/src/peer", "crate::server", "it lies below driver and server"),
    ("coordinator/src/driver/clients", "Driver", "an owner sees only the replica"),
    ("coordinator/src/driver/membership", "Driver", "an owner sees only the replica"),
    ("coordinator/src/driver/sessions.rs", "Driver", "an owner sees only the replica"),
    ("coordinator/src/driver/storage.rs", "Driver", "an owner sees only the replica"),
    ("coordinator/src/paxos/membership.rs", "super::event", "events name memberships"),
    ("broker/src/partition", "crate::api", "calls go down, never up"),
    ("broker/src/partition", "crate::server", "calls go down, never up"),
    ("broker/src/group", "crate::partition", "groups live in the registry"),
    ("broker/src/transaction", "crate::partition", "markers reach partitions as requests"),
    ("broker/src/controller", "crate::partition", "the controller speaks through the tree"),
    ("broker/src/api", "crate::server", "a handler knows no socket"),
    ("client/src/producer", "crate::consumer", "producing knows no consuming"),
    ("client/src/consumer/group", "consumer::streams", "the two kinds of groups are independent"),
];

/// What a pure module may not name. The addresses of `std::net` are plain values, so only its sockets are listed.
const IMPURE: [&str; 12] = [
    "std::fs",
    "TcpListener",
    "TcpStream",
    "UdpSocket",
    "ToSocketAddrs",
    "std::thread",
    "tokio",
    "Instant::now",
    "SystemTime::now",
    "HashMap",
    "HashSet",
    "rand::rng()",
];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn sources(under: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    if under.is_file() {
        return vec![under.to_owned()];
    }
    let entries =
        fs::read_dir(under).unwrap_or_else(|error| panic!("a rule names {}: {error}", under.display()));
    for entry in entries.map(|entry| entry.expect("a directory entry").path()) {
        if entry.is_dir() {
            found.extend(sources(&entry));
        } else if entry.extension().is_some_and(|extension| extension == "rs") {
            found.push(entry);
        }
    }
    found.sort();
    found
}

/// A file's lines of code with their numbers: comments and the inline tests at the end are left out.
fn code_lines(path: &Path) -> Vec<(usize, String)> {
    let text = fs::read_to_string(path).expect("a readable source file");
    text.lines()
        .enumerate()
        .take_while(|(_, line)| !line.starts_with("#[cfg(test)]"))
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .map(|(number, line)| (number + 1, line.split(" // ").next().unwrap_or(line).to_owned()))
        .collect()
}

fn places_naming(under: &str, word: &str) -> Vec<String> {
    let mut places = Vec::new();
    for file in sources(&root().join(under)) {
        if !fs::read_to_string(&file).expect("a readable source file").contains(word) {
            continue;
        }
        for (number, line) in code_lines(&file) {
            if names(&line, word) {
                let shown = file.strip_prefix(root()).unwrap_or(&file).display().to_string();
                places.push(format!("{shown}:{number}: {}", line.trim()));
            }
        }
    }
    places
}

/// Whether `line` holds `word` as a whole path and not as a part of a longer name.
fn names(line: &str, word: &str) -> bool {
    let is_part = |character: Option<char>| character.is_some_and(|c| c.is_alphanumeric() || c == '_');
    line.match_indices(word).any(|(at, _)| {
        !is_part(line[..at].chars().next_back()) && !is_part(line[at + word.len()..].chars().next())
    })
}

#[test]
fn crates_name_only_those_below_them() {
    let ours = [
        "loggos_protocol",
        "loggos_registry",
        "loggos_storage",
        "loggos_trust",
        "loggos_coordinator",
        "loggos_client",
        "loggos_broker",
    ];
    let mut broken = Vec::new();
    for (name, allowed, never) in CRATES {
        let source = format!("{name}/src");
        for other in
            ours.iter().filter(|other| !allowed.contains(other) && **other != format!("loggos_{name}"))
        {
            broken.extend(places_naming(&source, other));
        }
        for word in never {
            broken.extend(places_naming(&source, word));
        }
    }
    assert!(broken.is_empty(), "imports that the crate wall forbids:\n{}", broken.join("\n"));
}

#[test]
fn rooms_name_only_what_they_may() {
    let mut broken = Vec::new();
    for &(room, word, why) in FORBIDDEN_EDGES {
        broken.extend(places_naming(room, word).into_iter().map(|place| format!("{place}   ({why})")));
    }
    assert!(broken.is_empty(), "imports that the rooms forbid:\n{}", broken.join("\n"));
}

/// Whether a file's `//!` header says `Pure.` outside its tables, which describe other files.
fn says_pure(text: &str) -> bool {
    let header = text.lines().map_while(|line| line.strip_prefix("//!"));
    header.filter(|line| !line.starts_with(" |")).any(|line| line.contains(" Pure."))
}

#[test]
fn pure_rooms_touch_nothing() {
    assert!(says_pure("//! A plan.\n//! Pure.") && !says_pure("//! | `plan` | Pure. |\n\n/// Pure."));
    let mut pure = BTreeSet::new();
    for (file, _) in all_sources().filter(|(_, text)| says_pure(text)) {
        // The header also speaks for the module's children.
        let children = folder_of(&file);
        pure.extend(if children.is_dir() { sources(&children) } else { Vec::new() });
        pure.insert(file);
    }
    assert!(pure.contains(&root().join("coordinator/src/paxos/engine/leader.rs")));
    let mut broken = Vec::new();
    for file in pure {
        for word in IMPURE {
            broken.extend(places_naming(&file.to_string_lossy(), word));
        }
    }
    assert!(broken.is_empty(), "a pure room touches the world:\n{}", broken.join("\n"));
}

#[test]
fn only_one_file_names_each_foreign_wire() {
    let only = |word: &str, home: &str| -> Vec<String> {
        [
            "protocol/src",
            "storage/src",
            "trust/src",
            "coordinator/src",
            "client/src",
            "client/registry/src",
            "broker/src",
            "limits/src",
            "broker/config/src",
            "broker/log/src",
            "apps",
            "src",
        ]
        .iter()
        .flat_map(|under| places_naming(under, word))
        .filter(|place| !place.starts_with(home))
        .collect()
    };
    let mut broken = only("zookeeper_client", "client/registry/src/session");
    broken.extend(only("kafka_protocol", "protocol/src/kafka"));
    assert!(broken.is_empty(), "a foreign wire is named outside its home:\n{}", broken.join("\n"));
}

#[test]
fn tools_print_through_the_escaping_writer() {
    // These print payloads, files, JSON, text that is escaped already, or nothing that a client chose.
    let direct =
        "output json registry.rs dump_log cell recover perf/ user/delivery doctor/ security/ registry_user";
    let mut broken = places_naming("apps/tools/src", "io::stdout");
    broken.retain(|place| !direct.split(' ').any(|file| place.starts_with(&format!("apps/tools/src/{file}"))));
    broken.extend(places_naming("src/access_tools", "io::stdout"));
    assert!(
        broken.is_empty(),
        "use terminal::stdout, which escapes control characters:\n{}",
        broken.join("\n")
    );
}

#[test]
fn files_have_names_that_say_something_and_stay_short() {
    let mut broken = Vec::new();
    for under in [
        "protocol/src",
        "storage/src",
        "trust/src",
        "coordinator/src",
        "client/src",
        "client/registry/src",
        "broker/src",
        "limits/src",
        "broker/config/src",
        "broker/log/src",
        "apps",
        "src",
    ] {
        for file in sources(&root().join(under)) {
            let shown = file.strip_prefix(root()).unwrap_or(&file).display().to_string();
            let stem = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
            if EMPTY_NAMES.contains(&stem) {
                broken.push(format!("{shown}: '{stem}' says nothing"));
            }
            let text = fs::read_to_string(&file).expect("a readable source file");
            let lines = text.lines().take_while(|line| !line.starts_with("#[cfg(test)]")).count();
            if lines > LINES_LIMIT {
                broken.push(format!("{shown}: {lines} lines; split it by meaning"));
            }
            if !text.starts_with("//!") {
                broken.push(format!("{shown}: begins without its //! purpose"));
            }
        }
    }
    assert!(broken.is_empty(), "files against the house:\n{}", broken.join("\n"));
}

/// Every Markdown file under a folder, with its text. Build output and downloaded packages are left out.
fn documents(folder: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if [".git", "target", "node_modules"].iter().any(|name| path.ends_with(name))
            || path.join("CACHEDIR.TAG").exists()
        {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(documents(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            let text = fs::read_to_string(&path).expect("a readable document");
            found.push((path, text));
        }
    }
    found
}

/// Whether a heading in `text` has this anchor.
fn has_anchor(text: &str, anchor: &str) -> bool {
    text.lines().filter(|line| line.starts_with('#')).any(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).eq(anchor.chars())
    })
}

/// A document's relative links whose file or heading doesn't exist.
fn dead_links<'a>(document: &Path, text: &'a str) -> Vec<&'a str> {
    let folder = document.parent().expect("a document lies in a folder");
    let exists = |link: &str| match link.split_once('#') {
        None => folder.join(link).exists(),
        Some(("", anchor)) => has_anchor(text, anchor),
        Some((path, anchor)) => {
            fs::read_to_string(folder.join(path)).is_ok_and(|text| has_anchor(&text, anchor))
        }
    };
    let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link);
    links.filter(|link| !link.contains("://") && !exists(link)).collect()
}

#[test]
fn links_lead_somewhere() {
    let documents = documents(&root());
    assert!(documents.iter().any(|(path, _)| path.ends_with("docs/guides/start.md")));
    let dead = documents.iter().map(|(path, text)| (path, dead_links(path, text)));
    let broken: Vec<_> = dead.filter(|(_, links)| !links.is_empty()).collect();
    assert!(broken.is_empty(), "links that lead nowhere: {broken:#?}");
}

/// Paths in backticks that start with a top-level folder and don't exist. Patterns and commands aren't paths.
fn missing_paths(text: &str) -> Vec<&str> {
    let folders = [
        ".ci",
        "apps",
        "benches",
        "broker",
        "client",
        "coordinator",
        "docs",
        "protocol",
        "src",
        "storage",
        "tests",
        "trust",
    ];
    text.split('`')
        .skip(1)
        .step_by(2)
        .filter(|span| span.split_once('/').is_some_and(|(first, _)| folders.contains(&first)))
        .filter(|span| !span.contains([' ', '*', '<']) && !root().join(span).exists())
        .collect()
}

#[test]
fn paths_in_documents_exist() {
    assert_eq!(missing_paths("`src/main.rs`, `src/gone.rs`, `src/*.rs`, `/brokers/ids`"), ["src/gone.rs"]);
    let documents = documents(&root());
    let missing = documents.iter().map(|(path, text)| (path, missing_paths(text)));
    let broken: Vec<_> = missing.filter(|(_, paths)| !paths.is_empty()).collect();
    assert!(broken.is_empty(), "paths that don't exist: {broken:#?}");
}

#[test]
fn the_rules_can_fail() {
    let (here, text) =
        (root().join("README.md"), "[a](docs) [b](nowhere.md#part) [c](https://loggos.invalid)");
    assert_eq!(dead_links(&here, text), ["nowhere.md#part"]);
    assert_eq!(dead_links(&here, "## A `b`: c\n[x](#a-b-c) [y](#d) [z](README.md#d)"), ["#d", "README.md#d"]);
    assert!(names("use crate::tree::Tree;", "crate::tree"));
    assert!(!names("use crate::trees::Tree;", "crate::tree"));
    assert!(names("let now = Instant::now();", "Instant::now"));
    assert!(!names("use tokio_not::x;", "tokio"));
    assert!(!places_naming("tests/tidy.rs", "fs::read_dir").is_empty());
}

#[test]
#[should_panic = "a rule names"]
fn a_rule_for_a_path_that_is_not_there_fails() {
    places_naming("broker/src/nowhere.rs", "tokio");
}

/// Every Rust file of the repository, with its text.
fn all_sources() -> impl Iterator<Item = (PathBuf, String)> {
    let folders =
        ["protocol", "storage", "trust", "coordinator", "client", "broker", "apps", "src", "tests", "benches"];
    let files = folders.into_iter().flat_map(|folder| sources(&root().join(folder)));
    files
        .filter(|file| !file.strip_prefix(root()).is_ok_and(|path| path.iter().any(|part| part == "target")))
        .map(|file| {
            let text = fs::read_to_string(&file).expect("a readable source file");
            (file, text)
        })
}

/// The folder that holds a module's children.
fn folder_of(file: &Path) -> PathBuf {
    let is_root = ["mod.rs", "lib.rs", "main.rs"].iter().any(|name| file.ends_with(name));
    if is_root { file.with_file_name("") } else { file.with_extension("") }
}

/// The names in the first column of a head's table of files that are no files.
fn missing_files(file: &Path, text: &str) -> Vec<String> {
    let is_header = |line: &str| {
        ["file", "room", "module", "folder"].iter().any(|word| line.starts_with(&format!("//! | {word} |")))
    };
    let cells = text
        .lines()
        .skip_while(|line| !is_header(line))
        .map_while(|line| line.strip_prefix("//! |")?.split('|').next());
    let exists = |name: &&str| {
        let path = folder_of(file).join(name.replace("::", "/"));
        path.exists() || path.with_extension("rs").exists() || file.with_extension("").ends_with(name)
    };
    cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .filter(|name| !exists(name))
        .map(str::to_owned)
        .collect()
}

#[test]
fn tables_in_module_heads_name_files_that_exist() {
    let table = "//! | file | job |\n//! |---|---|\n//! | `api`, [`gone`] | `other` |";
    assert_eq!(missing_files(&root().join("broker/src/lib.rs"), table), ["gone"]);
    let missing = all_sources().map(|(file, text)| (missing_files(&file, &text), file));
    let broken: Vec<_> = missing.filter(|(names, _)| !names.is_empty()).collect();
    assert!(broken.is_empty(), "tables name files that are not there: {broken:#?}");
}

/// The modules that lie on a circle of imports, or between two.
fn circular(mut imports: BTreeMap<PathBuf, BTreeSet<PathBuf>>) -> Vec<PathBuf> {
    loop {
        let left = imports.clone();
        imports.retain(|module, used| {
            used.iter().any(|other| left.contains_key(other))
                && left.values().any(|used| used.contains(module))
        });
        if imports.len() == left.len() {
            return imports.into_keys().collect();
        }
    }
}

#[test]
fn files_of_one_folder_import_each_other_in_no_circle() {
    let edge = |from: &str, to: &str| (PathBuf::from(from), BTreeSet::from([PathBuf::from(to)]));
    assert_eq!(circular([edge("a", "b"), edge("b", "a"), edge("c", "a")].into()).len(), 2);
    let production = all_sources().filter(|(file, _)| {
        file.strip_prefix(root()).is_ok_and(|path| path.iter().any(|part| part == "src"))
    });
    let imports = production.map(|(file, _)| {
        let module = folder_of(&file);
        let prefix = if module.with_file_name("").ends_with("src") { "use crate::" } else { "use super::" };
        let code: String = code_lines(&file).into_iter().map(|(_, line)| line).collect();
        let paths = code.split(prefix).skip(1).filter_map(|rest| rest.split(';').next());
        let names = paths.flat_map(|path| match path.strip_prefix('{') {
            Some(list) => list.split([',', '}']).collect(),
            None => vec![path],
        });
        let siblings =
            names.filter_map(|name| name.trim().split("::").next()).filter(|name| !name.is_empty());
        let used =
            siblings.map(|name| module.with_file_name(name)).filter(|other| *other != module).collect();
        (module, used)
    });
    let broken = circular(imports.collect());
    assert!(broken.is_empty(), "circles of imports: {broken:#?}");
}

/// Whether a line cites a numbered design or decision that isn't in docs/decisions.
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
    let folder = fs::read_dir(root().join("docs/decisions")).expect("a folder").flatten();
    let decisions: Vec<String> =
        folder.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    assert!(cites_nothing("(decision D4)", &decisions) && !cites_nothing("docs/decisions/0006", &decisions));
    let mut broken = Vec::new();
    for (file, text) in all_sources() {
        let lines = text
            .lines()
            .filter(|line| line.trim_start().starts_with("//") && cites_nothing(line, &decisions));
        broken.extend(lines.map(|line| format!("{}: {line}", file.display())));
    }
    assert!(broken.is_empty(), "references without a target:\n{}", broken.join("\n"));
}
