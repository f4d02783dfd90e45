//! Whatever the client shows of itself and of the crates that it re-exports is released for good.
//!
//! So a new module or item that only servers and tools use is `#[doc(hidden)]`, which `make semver` ignores.

use std::collections::BTreeSet;
use std::path::Path;

use crate::sources::{SOURCES, children_dir, lines_before_tests};

/// Each crate's root, and the modules that programs see. Add only a module that is meant for them.
#[rustfmt::skip]
const VISIBLE_MODULES: &[(&str, &str)] = &[
    ("client/src/lib.rs", "
        admin cluster config connection consumer error group_admin lock message metadata producer reader
        registry retry simple transaction
    "),
    ("client/registry/src/lib.rs", "
        clock keep_alive lease stalls
    "),
    ("protocol/src/lib.rs", "
        acl batch error facts frame ids kafka kafka::api kafka::commit_topic_id kafka::compaction
        kafka::consumer_protocol kafka::corruption kafka::disk_health kafka::error_code
        kafka::fetch_response kafka::given_offsets kafka::group_pause kafka::log_end kafka::messages
        kafka::produce kafka::redrive kafka::strays kafka::write_txn_markers network printable quota
        registry registry::access registry::deletion registry::endpoints registry::group registry::path
        registry::placement registry::policy_path registry::record registry::transaction tiering zookeeper
        zookeeper::broker_session zookeeper::code zookeeper::code::op zookeeper::jute zookeeper::reply
        zookeeper::request
    "),
];

/// The names of the public modules that a file declares without `#[doc(hidden)]`.
fn declared_visibly(text: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut is_hidden = false;

    for line in lines_before_tests(text) {
        if line.starts_with("#[") || line.starts_with("//") {
            is_hidden |= line == "#[doc(hidden)]";
            continue;
        }
        if !is_hidden {
            names.extend(line.strip_prefix("pub mod ").and_then(|rest| rest.split([';', ' ']).next()));
        }
        is_hidden = false;
    }
    names
}

/// The paths of the visible modules below the module in `file`.
fn visible_modules(file: &Path) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for name in declared_visibly(&SOURCES[file]) {
        paths.insert(name.to_owned());

        let child = children_dir(file).join(name);
        let files = [child.with_extension("rs"), child.join("mod.rs")];
        if let Some(file) = files.iter().find(|file| SOURCES.contains_key(*file)) {
            paths.extend(visible_modules(file).iter().map(|below| format!("{name}::{below}")));
        }
    }
    paths
}

#[test]
fn the_client_publishes_only_the_listed_modules() {
    for (root, listed) in VISIBLE_MODULES {
        let listed = BTreeSet::from_iter(listed.split_whitespace().map(str::to_owned));
        let visible = visible_modules(Path::new(root));

        let new = Vec::from_iter(visible.difference(&listed));
        assert!(new.is_empty(), "{root} would publish {new:?}; hide what only servers and tools use");
        let gone = Vec::from_iter(listed.difference(&visible));
        assert!(gone.is_empty(), "{root} has released {gone:?}, which must stay");
    }
}

#[test]
fn hidden_and_private_modules_are_not_visible() {
    let text = "pub mod a;\n#[doc(hidden)]\n/// Text.\npub mod b;\nmod c;\npub(crate) mod d;\npub mod e {\n}";
    assert_eq!(declared_visibly(text), ["a", "e"]);
}
