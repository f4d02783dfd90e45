//! Finds the ACL entries that no longer admit the clients that ZooKeeper admitted. Pure.
//!
//! All entries are imported unchanged. One that the coordinator can't check matches nobody, whereas dropping
//! it could leave an empty ACL, which admits everybody.

use std::collections::BTreeMap;

use loggos_protocol::zookeeper::Acl;

use super::database::Database;

/// The length of a SHA-1 in Base64.
const SHA1_LEN: usize = 28;

/// One line for each kind of such entries.
pub(super) fn warnings(database: &Database) -> Vec<String> {
    let mut found: BTreeMap<String, (usize, &str)> = BTreeMap::new();
    for (path, node) in &database.nodes {
        let mut problems: Vec<String> = node.acl.iter().filter_map(problem).collect();
        if !node.acl.is_empty() && node.acl.iter().all(|entry| entry.perms == 0) {
            problems.push("an ACL that is missing or grants nothing admits only --super-digest".to_owned());
        }
        problems.sort();
        problems.dedup();
        for problem in problems {
            let (count, _) = found.entry(problem).or_insert((0, path));
            *count += 1;
        }
    }

    found
        .into_iter()
        .map(|(problem, (count, path))| format!("{problem} (nodes: {count}, first: {path})"))
        .collect()
}

fn problem(Acl { id, .. }: &Acl) -> Option<String> {
    match id.scheme.as_str() {
        "world" | "ip" => None,
        "digest" if id.id.split_once(':').is_some_and(|(_, hash)| hash.len() == SHA1_LEN) => None,
        "digest" => Some("digest ACLs that are not SHA-1 admit nobody".to_owned()),
        scheme @ ("sasl" | "x509") => {
            Some(format!("{scheme} ACLs admit only registry users of the same name, which must be created"))
        }
        scheme => Some(format!("ACLs of the unknown scheme {scheme:?} admit nobody")),
    }
}
