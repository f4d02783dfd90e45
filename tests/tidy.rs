//! House rules as a test: imports, pure modules, file names and lengths, comments, error types, and the links
//! and paths in the docs. docs/ARCHITECTURE.md has an overview.

#[path = "tidy/platform.rs"]
mod platform;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// A file with more code than this has outgrown its name. Tests, comments and blank lines do not count.
const LINES_LIMIT: usize = 600;
/// `max_width` of rustfmt.toml, which rustfmt doesn't apply to comments.
const COLUMNS_LIMIT: usize = 110;
/// File names that say nothing about what is inside.
const EMPTY_NAMES: [&str; 7] = ["utils", "util", "common", "helpers", "helper", "manager", "misc"];

/// Crates that a crate may name among ours, and what it may never name at all.
const CRATES: [(&str, &[&str], &[&str]); 7] = [
    ("protocol", &[], &["tokio", "std::fs", "std::net", "std::thread", "Instant::now", "SystemTime::now"]),
    ("libs/storage", &[], &["tokio", "std::net", "loggos_protocol"]),
    ("libs/trust", &[], &["loggos_protocol"]),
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

/// Each layer, and the crates above it by the start of their manifests' paths.
const LAYERS: &[(&str, &[&str])] = &[
    ("protocol", &["services", "tools"]),
    ("client", &["services", "tools"]),
    ("coordinator", &["services", "tools"]),
    ("broker", &["services", "tools"]),
    ("libs", &["broker/Cargo.toml", "services", "tools"]),
    ("services", &["tools"]),
    ("services/console", &["broker/Cargo.toml"]),
    ("services/proxy", &["broker/Cargo.toml"]),
    ("services/schema-registry", &["broker/Cargo.toml"]),
    ("services/search", &["broker/Cargo.toml"]),
    ("tools", &["broker/Cargo.toml", "services/embedded"]),
];

/// Edges between modules of one crate that must not exist: no file under the first path names the second.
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
    ("broker/src/api", "crate::server", "a handler knows no socket"),
    ("broker/log/src", "std::thread", "a simulation schedules only loggos_sync"),
    ("broker/log/src", "std::sync::mpsc", "a simulation schedules only loggos_sync"),
    ("libs/storage/src/journal", "std::thread", "a simulation schedules only loggos_sync"),
    ("libs/storage/src/journal", "std::sync::mpsc", "a simulation schedules only loggos_sync"),
    ("client/src/producer", "crate::consumer", "producing knows no consuming"),
    ("client/src/consumer/group", "consumer::streams", "the two kinds of groups are independent"),
];

/// What exists once: a text that marks a copy, what to use instead, and the paths that may have that text.
const ONE_OF_EACH: &[(&str, &str, &[&str])] = &[
    (
        "rsplit_once(':')",
        "loggos_protocol::address",
        &[
            "protocol/src/address.rs",
            // It does not depend on the protocol.
            "libs/trust",
            // It names each mistake in an advertised address.
            "broker/control/src/listeners/address.rs",
            // These read `HOST:COUNT`, and ZooKeeper's server lines.
            "broker/config/src/value.rs",
            "client/registry/src/ensemble.rs",
        ],
    ),
    ("statvfs(", "disk_space", &["libs/storage/src/space.rs"]),
    // Latencies need more than milliseconds.
    ("SystemTime::now().duration_since", "loggos_registry::clock", &["tools/commands/src/perf/mod.rs"]),
    ("form_urlencoded::parse", "http::Parameters", &["toolkit/runtime/src/http", "broker/tier/src/store"]),
    ("TAG: i32 = 1", "PrivateTag", &[]),
    ("TAG: i32 = 9", "PrivateTag", &[]),
    ("\"__loggos_", "loggos_protocol::internal", &["protocol/src/internal.rs"]),
    ("\"_schemas\"", "loggos_protocol::internal", &["protocol/src/internal.rs"]),
];

/// What a pure module may not name. The addresses of `std::net` are plain values, so only its sockets are
/// listed.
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

/// The only production code whose error may be a `String`, by file and item.
const STRING_ERRORS: &[(&str, &[&str])] = &[
    // Released signatures.
    ("client/registry/src/session/security.rs", &["from_file", "of_server"]),
    ("protocol/src/acl.rs", &["Err", "Error", "from_code", "from_str", "from_wire", "try_from"]),
    ("protocol/src/quota.rs", &["from_components"]),
    ("libs/trust/src/client/login.rs", &["begin", "http_authorization", "step"]),
    ("libs/trust/src/client/settings.rs", &["wrap"]),
    // Value parsers, whose errors clap only prints.
    ("toolkit/runtime/src/options.rs", &["address", "compression", "pair", "topic_name"]),
    ("toolkit/runtime/src/share.rs", &["parse"]),
    ("tools/commands/src/group.rs", &["group_name"]),
    ("tools/commands/src/group_reset.rs", &["topic_partitions"]),
    ("tools/commands/src/registry.rs", &["path"]),
    ("tools/commands/src/user/grants.rs", &["application_id", "topic_pattern"]),
    ("tools/access/src/acl.rs", &["principal"]),
    ("tools/access/src/quota.rs", &["byte_rate", "number"]),
];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Every file under a directory. Build output and downloaded packages are left out.
fn files(dir: &Path) -> Vec<PathBuf> {
    let is_ours = |path: &PathBuf| {
        ![".git", "target", "node_modules"].iter().any(|name| path.ends_with(name))
            && !path.join("CACHEDIR.TAG").exists()
    };
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| is_ours(&entry.path())) {
        match entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            true => found.extend(files(&entry.path())),
            false => found.push(entry.path()),
        }
    }
    found.sort();
    found
}

/// The repository's files with this extension, by their paths from the root.
fn read_all(extension: &str) -> BTreeMap<PathBuf, String> {
    let paths =
        files(&root()).into_iter().filter(|path| path.extension().is_some_and(|own| own == extension));
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).expect("a readable file");
        (path.strip_prefix(root()).expect("it is under the root").to_owned(), text)
    };
    paths.map(read).collect()
}

/// Every Rust file with its text.
static SOURCES: LazyLock<BTreeMap<PathBuf, String>> = LazyLock::new(|| read_all("rs"));

/// The Rust files of the product's crates.
fn production() -> impl Iterator<Item = (&'static PathBuf, &'static String)> {
    SOURCES.iter().filter(|(file, _)| {
        file.iter().any(|part| part == "src") && !["tests", "benches"].iter().any(|dir| file.starts_with(dir))
    })
}

/// A file's lines before its inline tests.
fn lines_before_tests(text: &str) -> std::str::Lines<'_> {
    let is_inline_module = |rest: &str| {
        let item = rest.lines().find(|line| !line.starts_with("#["));
        item.is_some_and(|line| line.contains("mod ") && line.ends_with('{'))
    };
    let tests = text.match_indices("\n#[cfg(test)]").find(|(at, _)| is_inline_module(&text[at + 1..]));
    text[..tests.map_or(text.len(), |(at, _)| at)].lines()
}

/// Those lines without comments, each with its number.
fn code_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..)
        .zip(lines_before_tests(text))
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .map(|(number, line)| (number, line.split(" // ").next().unwrap_or(line)))
}

/// The lines of code that name `word` in a file or under a directory, each as `path:number: line`.
fn lines_naming(under: impl AsRef<Path>, word: &str) -> Vec<String> {
    let under = under.as_ref();
    assert!(root().join(under).exists(), "a rule names {}, which doesn't exist", under.display());
    let mut found = Vec::new();
    let files = SOURCES.range(under.to_owned()..).take_while(|(file, _)| file.starts_with(under));
    for (file, text) in files.filter(|(_, text)| text.contains(word)) {
        let lines = code_lines(text).filter(|(_, line)| names(line, word));
        found.extend(lines.map(|(number, line)| format!("{}:{number}: {}", file.display(), line.trim())));
    }
    found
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
        for other in ours.iter().filter(|other| {
            !allowed.contains(other) && **other != format!("loggos_{}", name.trim_start_matches("libs/"))
        }) {
            broken.extend(lines_naming(&source, other));
        }
        for word in never {
            broken.extend(lines_naming(&source, word));
        }
    }
    assert!(broken.is_empty(), "forbidden imports between crates:\n{}", broken.join("\n"));
}

#[test]
fn layers_depend_on_none_above_them() {
    let manifests = read_all("toml");
    let under = |dir: &'static str| manifests.iter().filter(move |(path, _)| path.starts_with(dir));
    let mut broken = Vec::new();
    for &(layer, above) in LAYERS {
        for (_, upper) in above.iter().flat_map(|dir| under(dir)) {
            let name = upper.split('"').find(|text| text.starts_with("loggos-")).expect("a package's name");
            let is_dependency = |line: &str| line.split(['.', ' ']).next() == Some(name);
            let users = under(layer).filter(|(_, manifest)| manifest.lines().any(is_dependency));
            broken.extend(users.map(|(path, _)| format!("{}: {name}", path.display())));
        }
    }
    assert!(broken.is_empty(), "dependencies on a higher layer: {broken:#?}");
}

#[test]
fn modules_import_only_what_they_may() {
    let mut broken = Vec::new();
    for &(module, word, why) in FORBIDDEN_EDGES {
        broken.extend(lines_naming(module, word).into_iter().map(|line| format!("{line}   ({why})")));
    }
    assert!(broken.is_empty(), "forbidden imports between modules:\n{}", broken.join("\n"));
}

/// Whether a file's `//!` header says `Pure.` outside its tables, which describe other files.
fn says_pure(text: &str) -> bool {
    let header = text.lines().map_while(|line| line.strip_prefix("//!"));
    header.filter(|line| !line.starts_with(" |")).any(|line| line.contains(" Pure."))
}

#[test]
fn pure_modules_do_no_io() {
    assert!(says_pure("//! A plan.\n//! Pure.") && !says_pure("//! | `plan` | Pure. |\n\n/// Pure."));
    // A header also speaks for the module's children.
    let modules: Vec<_> = SOURCES
        .iter()
        .filter(|(_, text)| says_pure(text))
        .map(|(file, _)| (file, children_dir(file)))
        .collect();
    let is_pure =
        |file: &Path| modules.iter().any(|(own, children)| file == *own || file.starts_with(children));
    assert!(is_pure("coordinator/src/paxos/engine/leader.rs".as_ref()) && !is_pure("src/main.rs".as_ref()));
    let pure = SOURCES.keys().filter(|file| is_pure(file));
    let broken: Vec<_> =
        pure.flat_map(|file| IMPURE.map(|word| lines_naming(file, word))).flatten().collect();
    assert!(broken.is_empty(), "pure modules that are not:\n{}", broken.join("\n"));
}

#[test]
fn only_one_file_names_each_foreign_wire() {
    let only = |word: &str, home: &str| -> Vec<String> {
        production()
            .filter(|(file, _)| !file.to_string_lossy().starts_with(home))
            .flat_map(|(file, _)| lines_naming(file, word))
            .collect()
    };
    let mut broken = only("zookeeper_client", "client/registry/src/session");
    broken.extend(only("kafka_protocol", "protocol/src/kafka"));
    assert!(broken.is_empty(), "a foreign wire is named outside its home:\n{}", broken.join("\n"));
}

#[test]
fn shared_code_has_no_copies() {
    let mut broken = Vec::new();
    for (mark, shared, homes) in ONE_OF_EACH {
        for (file, text) in production().filter(|(_, text)| text.contains(mark)) {
            let is_exempt = file.ends_with("tests.rs") || homes.iter().any(|home| file.starts_with(home));
            let copies = code_lines(text).filter(|(_, line)| !is_exempt && line.contains(mark));
            broken.extend(copies.map(|(number, _)| format!("{}:{number}: use {shared}", file.display())));
        }
    }
    assert!(broken.is_empty(), "copies of shared code:\n{}", broken.join("\n"));
}

#[test]
fn tools_print_through_the_escaping_writer() {
    // These print payloads, files, JSON, text that is escaped already, or nothing that a client chose.
    let direct =
        "output registry.rs dump_log ensemble recover perf/ user/delivery doctor/ security/ registry_user";
    let mut broken = lines_naming("tools/commands/src", "io::stdout");
    broken.retain(|line| {
        !direct.split(' ').any(|file| line.starts_with(&format!("tools/commands/src/{file}")))
    });
    broken.extend(lines_naming("tools/access/src", "io::stdout"));
    assert!(
        broken.is_empty(),
        "use terminal::stdout, which escapes control characters:\n{}",
        broken.join("\n")
    );
}

#[test]
fn files_have_names_that_say_something_and_stay_short() {
    let mut broken = Vec::new();
    for (file, text) in production() {
        let shown = file.display();
        let stem = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        if EMPTY_NAMES.contains(&stem) {
            broken.push(format!("{shown}: '{stem}' says nothing"));
        }
        let lines = code_lines(text).filter(|(_, line)| !line.trim().is_empty()).count();
        if lines > LINES_LIMIT {
            broken.push(format!("{shown}: {lines} lines; split it by meaning"));
        }
        if !text.starts_with("//!") {
            broken.push(format!("{shown}: begins without its //! purpose"));
        }
    }
    assert!(broken.is_empty(), "files that break the house rules:\n{}", broken.join("\n"));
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
    assert!(!lines_naming("tests/tidy.rs", "fs::read_dir").is_empty());
}

#[test]
#[should_panic = "a rule names"]
fn a_rule_for_a_path_that_is_not_there_fails() {
    lines_naming("broker/src/nowhere.rs", "tokio");
}

/// The directory that holds a module's children.
fn children_dir(file: &Path) -> PathBuf {
    let is_root = ["mod.rs", "lib.rs", "main.rs"].iter().any(|name| file.ends_with(name));
    if is_root { file.with_file_name("") } else { file.with_extension("") }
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

/// The modules that lie on an import cycle, or between two.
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

/// The names that follow `prefix` in the paths of `code`; a list in braces gives the first of each entry.
fn names_after<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let first_name =
        |path: &'a str| path.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next();
    let mut names = Vec::new();
    for (at, _) in code.match_indices(prefix).filter(|(at, _)| !code[..*at].ends_with("::")) {
        let (path, mut depth) = (&code[at + prefix.len()..], 0);
        names.extend(first_name(path));
        for (at, character) in path.char_indices() {
            depth += i32::from(character == '{') - i32::from(character == '}');
            match (depth, character) {
                (0, _) => break,
                (1, '{' | ',') => names.extend(first_name(&path[at + 1..])),
                _ => {}
            }
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

#[test]
fn sibling_modules_have_no_import_cycle() {
    let edge = |from: &str, to: &str| (PathBuf::from(from), BTreeSet::from([PathBuf::from(to)]));
    assert_eq!(circular([edge("a", "b"), edge("b", "a"), edge("c", "a")].into()).len(), 2);
    assert_eq!(names_after("use super::{a::{x, y}, b}; f(super::c::z(), w)", "super::"), ["a", "b", "c"]);
    let imports = production().map(|(file, text)| {
        let (module, parent) = (children_dir(file), children_dir(file).with_file_name(""));
        let ancestors = parent.iter().skip_while(|part| *part != "src").skip(1);
        let absolute =
            ancestors.fold("crate::".to_owned(), |path, part| format!("{path}{}::", part.display()));
        let code: String = code_lines(text).map(|(_, line)| line).collect();
        let siblings = ["super::", &absolute].into_iter().flat_map(|prefix| names_after(&code, prefix));
        let used = siblings.map(|name| parent.join(name)).filter(|other| *other != module).collect();
        (module, used)
    });
    let broken = circular(imports.collect());
    assert!(broken.is_empty(), "import cycles: {broken:#?}");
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
    let dir = fs::read_dir(root().join("docs/decisions")).expect("a directory").flatten();
    let decisions: Vec<String> = dir.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    assert!(cites_nothing("(decision D4)", &decisions) && !cites_nothing("docs/decisions/0006", &decisions));
    let mut broken = Vec::new();
    for (file, text) in SOURCES.iter() {
        let lines = text
            .lines()
            .filter(|line| line.trim_start().starts_with("//") && cites_nothing(line, &decisions));
        broken.extend(lines.map(|line| format!("{}: {line}", file.display())));
    }
    assert!(broken.is_empty(), "references without a target:\n{}", broken.join("\n"));
}

/// The numbers of the lines that a comment makes too wide. Table rows and code blocks can't be wrapped.
fn wide_comments(text: &str) -> Vec<usize> {
    let mut in_code_block = false;
    let is_wide = |(_, line): &(usize, &str)| {
        let trailing = || ["; // ", ", // "].iter().find_map(|start| Some(line.split_once(start)?.1));
        let Some(comment) = line.trim_start().strip_prefix("//").or_else(trailing) else { return false };
        let comment = comment.trim_start_matches(['/', '!', ' ']);
        in_code_block ^= comment.starts_with("```");
        line.chars().count() > COLUMNS_LIMIT && !in_code_block && !comment.starts_with('|')
    };
    (1..).zip(text.lines()).filter(is_wide).map(|(number, _)| number).collect()
}

#[test]
fn comments_fit_the_line_width() {
    let long = "x".repeat(COLUMNS_LIMIT);
    assert_eq!(wide_comments(&format!("/// {long}\n//! | {long} |\n{long}();\nf(); // {long}")), [1, 4]);
    let wide = SOURCES.iter().map(|(file, text)| (file, wide_comments(text)));
    let broken: Vec<_> = wide.filter(|(_, lines)| !lines.is_empty()).collect();
    assert!(broken.is_empty(), "comments beyond column {COLUMNS_LIMIT}: {broken:?}");
}

/// The names of the functions and type aliases that use `String` as an error type.
fn string_errors(text: &str) -> Vec<String> {
    let code = code_lines(text).map(|(_, line)| line.trim()).collect::<Vec<_>>().join(" ").replace("->", "");
    let has_string_error = |arguments: &str| {
        let mut depth = 1;
        let end = arguments.find(|character| {
            depth += i32::from(character == '<') - i32::from(character == '>');
            depth == 0
        });
        arguments[..end.unwrap_or(0)].trim_end_matches([',', ' ']).ends_with(", String")
    };
    let item_before = |at: usize| {
        let start = ["fn ", "type "]
            .iter()
            .filter_map(|keyword| Some(code[..at].rfind(keyword)? + keyword.len()))
            .max();
        code[start.unwrap_or(at)..].split(['(', '<', ' ']).next().unwrap_or_default().to_owned()
    };
    let results =
        code.match_indices("Result<").filter(|(at, name)| has_string_error(&code[at + name.len()..]));
    let associated = code
        .match_indices(" = String;")
        .filter(|(at, _)| ["Err", "Error"].contains(&item_before(*at).as_str()));
    results.chain(associated).map(|(at, _)| item_before(at)).collect()
}

#[test]
fn errors_are_types_and_not_strings() {
    let sample =
        "fn a() -> Result<\n(),\nString,\n> {}\nfn b() -> Result<Map<u8, String>, E> {}\ntype Err = String;";
    assert_eq!(string_errors(sample), ["a", "Err"]);
    let is_test = |file: &Path| {
        let name = file.to_string_lossy();
        name.contains("/tests/")
            || ["tests.rs", "_sim.rs", "simulation.rs"].iter().any(|end| name.ends_with(end))
    };
    let found: BTreeSet<_> = production()
        .filter(|(file, _)| !is_test(file))
        .flat_map(|(file, text)| {
            string_errors(text).into_iter().map(|item| (file.display().to_string(), item))
        })
        .collect();
    let allowed: BTreeSet<_> = STRING_ERRORS
        .iter()
        .flat_map(|&(file, items)| items.iter().map(move |&item| (file.to_owned(), item.to_owned())))
        .collect();
    let broken: Vec<_> = found.symmetric_difference(&allowed).collect();
    assert!(broken.is_empty(), "use an error enum, or remove a stale entry of STRING_ERRORS: {broken:?}");
}

/// Each package of a plain build with these kinds of dependencies, and its features.
fn packages_with_features(edges: &str) -> BTreeSet<String> {
    let arguments = ["tree", "--offline", "--prefix", "none", "--format", "{p} {f}", "--edges", edges];
    let output =
        Command::new(env!("CARGO")).args(arguments).current_dir(root()).output().expect("Cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn tests_share_their_build_with_cargo_run() {
    let (binary, tests) =
        (packages_with_features("normal,build"), packages_with_features("normal,build,dev"));
    let rebuilt: Vec<_> = binary.difference(&tests).collect();
    assert!(rebuilt.is_empty(), "a dev-dependency changes the features of {rebuilt:#?}");
}

#[test]
fn the_client_without_features_is_light_and_needs_no_c_compiler() {
    let arguments =
        "tree --offline --prefix none --edges normal,build -p loggos-client --no-default-features";
    let output = Command::new(env!("CARGO"))
        .args(arguments.split(' '))
        .current_dir(root())
        .output()
        .expect("Cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    let crates: BTreeSet<_> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    assert!(crates.len() <= 90 && !crates.iter().any(|name| name.starts_with("cc ")), "{crates:#?}");
}
