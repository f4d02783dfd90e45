//! Files are replaced by `Disk::replace`, whose steps the simulated disks see.

use crate::sources::{code_lines, is_test, production};

/// The files that may sync a file and then rename it.
const EXEMPT: [&str; 3] = [
    "libs/storage/src/disk/replace.rs",
    // It goes on using the open file.
    "broker/log/src/files/open_files/unsharing.rs",
    // It writes a file over many calls, and learns its name last.
    "tools/load/src/local.rs",
];

/// The numbers of the lines that rename after a file's sync in the same function.
fn renames_after_syncs(text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut has_synced = false;
    for (number, line) in code_lines(text) {
        if line.contains("fn ") {
            has_synced = false;
        }
        has_synced |= line.contains(".sync_data()") || line.contains(".sync_all()");

        if has_synced && (line.contains(".rename(") || line.contains("::rename(")) {
            found.push(number);
        }
    }
    found
}

#[test]
fn write_sync_rename_exists_once() {
    let sample = "fn a() {\nfile.sync_all()?;\nfs::rename(a, b)\n}\nfn b() {\ndisk.rename(a, b)\n}";
    assert_eq!(renames_after_syncs(sample), [3]);

    let mut broken = Vec::new();
    for (file, text) in production() {
        if is_test(file) || EXEMPT.iter().any(|exempt| file.starts_with(exempt)) {
            continue;
        }
        let copies = renames_after_syncs(text).into_iter();
        broken.extend(copies.map(|number| format!("{}:{number}", file.display())));
    }
    assert!(broken.is_empty(), "use Disk::replace or Disk::replace_with:\n{}", broken.join("\n"));
}
