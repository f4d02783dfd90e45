//! A broker deletes files only through `broker/log/src/removal.rs`, which takes the evidence.

use crate::sources::{code_lines, is_test, production};

const DOOR: &str = "broker/log/src/removal.rs";
const REMOVALS: [&str; 3] = ["remove_file(", "remove_dir(", "remove_dir_all("];

/// The files that remove something else than a log directory's contents.
const OTHER_FILES: &[(&str, &str)] = &[
    ("broker/src/facts/history.rs", "the console's history"),
    ("broker/src/tasks.rs", "a debug build's fail points"),
    ("broker/tier/src/store/directory.rs", "the objects of the tier's store"),
];

#[test]
fn a_broker_removes_files_only_through_one_door() {
    let mut broken = Vec::new();
    for (file, text) in production().filter(|(file, _)| file.starts_with("broker") && !is_test(file)) {
        let removes = code_lines(text).any(|(_, line)| REMOVALS.iter().any(|call| line.contains(call)));
        let may_remove =
            file.as_os_str() == DOOR || OTHER_FILES.iter().any(|(other, _)| file.as_os_str() == *other);
        if removes != may_remove {
            broken.push(file.display().to_string());
        }
    }
    assert!(broken.is_empty(), "these must use {DOOR}, or are listed and remove nothing: {broken:?}");
}
