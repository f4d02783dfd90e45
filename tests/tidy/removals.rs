//! A broker deletes files only through `broker/log/src/files/removal.rs`, which takes the evidence.

use crate::sources::{code_lines, is_test, names_after, production};

const DOOR: &str = "broker/log/src/files/removal.rs";
const REMOVALS: [&str; 3] = ["remove_file(", "remove_dir(", "remove_dir_all("];

/// The files that remove something else than a log directory's contents.
const OTHER_FILES: &[(&str, &str)] = &[
    ("broker/src/stats/history.rs", "the console's history"),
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

/// The files of `broker/log/src` that check each fact. No other crate can name a variant.
const CHECKERS: &[(&str, &[&str])] = &[
    ("BeforeLogStart", &["recovery/log_loader/finish.rs", "recovery/log_loader/mod.rs", "segment_list.rs"]),
    ("Compacted", &["segment/swap.rs"]),
    ("Decided", &["dir/remover.rs", "dir/replicas.rs", "recovery/mod.rs"]),
    ("Empty", &["dir/future.rs", "deletion_checks.rs", "replica_dir.rs", "segment_list.rs"]),
    ("HeldByReplicas", &["dir/stray_comparison.rs"]),
    ("HeldByTier", &["read/cached_part.rs"]),
    ("HeldLocally", &["dir/adoption.rs", "dir/future.rs", "dir/journal_location.rs", "deletion_checks.rs"]),
    ("NeverFlushed", &["recovery/log_loader/finish.rs"]),
    ("Reassigned", &["deletion_checks.rs"]),
    (
        "Truncated",
        &[
            "recovery/truncated_copies.rs",
            "files/open_files/unsharing.rs",
            "recovery/log_loader/mod.rs",
            "segment_list.rs",
        ],
    ),
    (
        "UnfinishedCopy",
        &[
            "compaction/output.rs",
            "dir/future.rs",
            "files/open_files/unsharing.rs",
            "files/removal.rs",
            "segment/swap.rs",
        ],
    ),
];

#[test]
fn only_the_code_that_checks_a_fact_names_its_evidence() {
    let mut broken = Vec::new();
    for (file, text) in production().filter(|(file, _)| !is_test(file)) {
        let Some(module) = file.strip_prefix("broker/log/src").ok().and_then(|path| path.to_str()) else {
            continue;
        };

        // The file that declares the variants also matches on them.
        let has_constructors = text.contains("impl DeletionReason") && !text.contains("enum DeletionReason");
        let prefixes: &[&str] =
            if has_constructors { &["DeletionReason::", "Self::"] } else { &["DeletionReason::"] };

        let named = |(_, line)| prefixes.iter().flat_map(move |prefix| names_after(line, prefix));
        for variant in code_lines(text).flat_map(named) {
            if !CHECKERS.iter().any(|(fact, files)| *fact == variant && files.contains(&module)) {
                broken.push(format!("{module}: {variant}"));
            }
        }
    }
    assert!(broken.is_empty(), "get the evidence from the code that checks the fact: {broken:?}");
}
