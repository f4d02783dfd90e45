//! The hash chain of audit entries, and its verification. Each run of a broker has a chain of its own. Pure.
//!
//! An entry is one line of JSON. Its last field, `hash`, is the SHA-256 of the text before that field, which
//! includes the `previous` entry's hash.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

const HASH_FIELD: &str = r#","hash":""#;

fn hash(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// An audit entry's position in its hash chain.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AuditChainPosition {
    broker: i32,
    started_ms: i64,
    sequence: u64,
    previous: String,
}

#[derive(Serialize)]
struct Entry<'a, E> {
    time_ms: i64,
    #[serde(flatten)]
    event: &'a E,
    count: u64,
    #[serde(flatten)]
    link: &'a AuditChainPosition,
}

impl AuditChainPosition {
    pub(super) const fn first(broker: i32, started_ms: i64) -> Self {
        Self { broker, started_ms, sequence: 0, previous: String::new() }
    }

    /// Formats the audit entry for `count` equal events at this position, and advances to the next position.
    pub(super) fn append(&mut self, time_ms: i64, event: &impl Serialize, count: u64) -> String {
        let mut text = serde_json::to_string(&Entry { time_ms, event, count, link: self })
            .expect("an event is a plain struct");
        // Remove the closing brace, which is added again after the hash field.
        text.pop();

        self.sequence += 1;
        self.previous = hash(&text);
        format!("{text}{HASH_FIELD}{}\"}}", self.previous)
    }
}

/// One broker run's hash chain of audit entries, as far as the verifier has read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AuditChain {
    pub broker: i32,
    /// When the broker started the run that this chain belongs to.
    pub started_ms: i64,
    /// The first sequence number seen. Above 0 if retention has removed the beginning.
    pub first: u64,
    /// The last sequence number seen.
    pub last: u64,
    /// The last entry's hash.
    pub hash: String,
    /// The hashes of the latest entries, by sequence number, to recognise an entry that a producer retry
    /// wrote twice.
    #[serde(skip)]
    recent: BTreeMap<u64, String>,
}

/// The most entries that a broker sends in one batch, and so the most that a retry can repeat.
pub(super) const BATCH_ENTRIES: usize = 256;

/// What is wrong with an entry. The fields are the broker's id and sequence numbers.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    #[error("not an audit entry")]
    NotAnEntry,
    /// The entry's sequence number is not above the previous entry's.
    #[error("entry {1} of broker {0} is out of place")]
    OutOfOrder(i32, u64),
    /// The entry's hash doesn't match its text.
    #[error("entry {1} of broker {0} was altered")]
    Altered(i32, u64),
    /// The entries of this inclusive range are missing before the checked entry.
    #[error("entries {1} to {2} of broker {0} are missing")]
    Missing(i32, u64, u64),
    /// The entry's `previous` field is not the hash of the entry before it.
    #[error("entry {1} of broker {0} does not follow the one before it")]
    BrokenLink(i32, u64),
}

/// Checks entries in the order in which they were written.
#[derive(Debug, Default)]
pub struct AuditChainVerifier {
    chains: BTreeMap<(i32, i64), AuditChain>,
}

impl AuditChainVerifier {
    /// Checks the next audit entry against the hash chain of its broker run. After an error, the caller can
    /// go on with the following entries.
    pub fn check(&mut self, entry: &[u8]) -> Result<(), ChainError> {
        let (AuditChainPosition { broker, started_ms, sequence, previous }, own, stated) =
            parse(entry).ok_or(ChainError::NotAnEntry)?;
        let chain = self.chains.entry((broker, started_ms)).or_insert_with(|| AuditChain {
            broker,
            started_ms,
            first: sequence,
            last: sequence,
            hash: previous.clone(),
            recent: BTreeMap::new(),
        });

        if chain.recent.get(&sequence) == Some(&own) {
            return Ok(());
        }
        if !chain.recent.is_empty() && sequence <= chain.last {
            return Err(ChainError::OutOfOrder(broker, sequence));
        }

        let result = if own != stated {
            Err(ChainError::Altered(broker, sequence))
        } else if sequence - chain.last > 1 {
            Err(ChainError::Missing(broker, chain.last + 1, sequence - 1))
        } else if previous != chain.hash {
            Err(ChainError::BrokenLink(broker, sequence))
        } else {
            Ok(())
        };

        chain.last = sequence;
        // Check the next entry against the hash that this entry states, and not against the computed hash.
        // Otherwise one altered entry would also make its intact successor fail.
        chain.hash = stated.to_owned();
        chain.recent.insert(sequence, own);
        if chain.recent.len() > 2 * BATCH_ENTRIES {
            chain.recent.pop_first();
        }
        result
    }

    /// The hash chains seen so far, one for each run of a broker, ordered by broker id and start time.
    pub fn chains(&self) -> impl Iterator<Item = &AuditChain> {
        self.chains.values()
    }
}

/// Parses an entry into its position in the chain, its computed hash, and the hash that it states.
fn parse(entry: &[u8]) -> Option<(AuditChainPosition, String, &str)> {
    let text = std::str::from_utf8(entry).ok()?;
    let (body, stated) = text.strip_suffix("\"}")?.rsplit_once(HASH_FIELD)?;
    let link = serde_json::from_str(text).ok()?;
    stated.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| (link, hash(body), stated))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(broker: i32, name: &str) -> Vec<Vec<u8>> {
        let mut link = AuditChainPosition::first(broker, 7);
        (0..4).map(|time| link.append(time, &BTreeMap::from([("name", name)]), 1).into_bytes()).collect()
    }

    fn problems(entries: &[&Vec<u8>]) -> Vec<String> {
        let mut verifier = AuditChainVerifier::default();
        entries
            .iter()
            .filter_map(|entry| verifier.check(entry).err())
            .map(|error| error.to_string())
            .collect()
    }

    #[test]
    fn interleaved_repeated_and_expired_entries_are_no_problem() {
        let a = entries(1, HASH_FIELD);
        let b = entries(2, "b");
        assert_eq!(problems(&[&a[0], &b[2], &a[1], &a[0], &a[1], &b[3], &a[2]]), [""; 0]);
    }

    #[test]
    fn removed_and_replaced_entries_are_found() {
        let a = entries(1, "a");
        let other = entries(1, "other");
        assert_eq!(problems(&[&a[0], &a[3]]), ["entries 1 to 2 of broker 1 are missing"]);
        assert_eq!(problems(&[&other[0], &a[1]]), ["entry 1 of broker 1 does not follow the one before it"]);
        assert_eq!(problems(&[&a[0], &a[1], &other[0]]), ["entry 0 of broker 1 is out of place"]);
    }

    #[test]
    fn every_changed_byte_is_found() {
        let a = entries(1, "a");
        for at in 0..a[1].len() {
            let mut changed = a[1].clone();
            changed[at] ^= 1;
            assert!(!problems(&[&a[0], &changed]).is_empty(), "byte {at}");
        }
    }
}
