//! Compares replicas' segment files.

use std::collections::BTreeMap;

/// A topic's partitions with their bytes, whatever segments they are in.
pub fn joined(segments: Vec<(std::path::PathBuf, Vec<u8>)>) -> BTreeMap<String, Vec<u8>> {
    let mut partitions: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    // A broker keeps stray replicas and corrupt bytes beside its logs.
    let is_set_aside = |path: &std::path::Path| path.iter().any(|name| name == "stray" || name == "aside");
    for (path, bytes) in segments.into_iter().filter(|(path, _)| !is_set_aside(path)) {
        let dir = path.parent().and_then(|dir| dir.file_name()).expect("a partition's directory");
        partitions.entry(dir.to_string_lossy().into_owned()).or_default().extend(bytes);
    }
    partitions
}

/// Whether every partition has three identical replicas.
pub fn same(copies: &[BTreeMap<String, Vec<u8>>], partitions: usize) -> bool {
    let mut kept: BTreeMap<&String, Vec<&Vec<u8>>> = BTreeMap::new();
    for (partition, bytes) in copies.iter().flatten() {
        kept.entry(partition).or_default().push(bytes);
    }
    kept.len() == partitions
        && kept.values().all(|copies| copies.len() == 3 && copies.windows(2).all(|pair| pair[0] == pair[1]))
}
