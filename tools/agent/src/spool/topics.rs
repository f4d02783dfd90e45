//! The spools of all topics: their directories, their shares of `spool.max-bytes`, and the import of the one
//! spool that all topics shared up to 0.4.0.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::{fs, io};

use loggos_client::Message;
use loggos_protocol::ids::TopicName;

use super::{Cursor, FILE_BYTES, Frame, Share, Spool, names_in};
use crate::config::Config;
use crate::position::Positions;

/// The directory in the state directory that has a directory for each topic.
const DIRECTORY: &str = "spools";
/// The directory of the shared spool.
const SHARED_DIRECTORY: &str = "spool";
/// No topic's name has this character.
const SUFFIX_MARK: char = '+';

/// Divides `spool.max-bytes`. Half of it is reserved for the topics in equal parts, so that a refused topic
/// can't take the others' room. The other half goes to the topics that need it first.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    max_bytes: u64,
    reserve: u64,
}

impl Budget {
    fn new(max_bytes: u64, topics: usize) -> Self {
        Self { max_bytes, reserve: max_bytes / 2 / topics.max(1) as u64 }
    }

    /// The part that backlogs of files may take, which is divided in the same way. Half of each topic's limit
    /// alone would let several backlogs fill nearly all the space, and leave none for sockets.
    pub const fn for_backlogs(self) -> Self {
        Self { max_bytes: self.max_bytes / 2, reserve: self.reserve / 2 }
    }

    /// The space that a spool of this size keeps from the others.
    pub fn claim(self, bytes: u64) -> u64 {
        bytes.max(self.reserve)
    }

    /// The limit of a spool, given the sum of all the others' claims.
    pub fn limit(self, other_claims: u64) -> u64 {
        self.max_bytes.saturating_sub(other_claims).max(self.reserve)
    }
}

#[derive(Debug)]
pub struct Spools {
    /// A spool for each input's topic, and for each other topic that has undelivered records.
    pub spools: BTreeMap<TopicName, Spool>,
    pub budget: Budget,
}

impl Spools {
    /// `was_synced` says that the last pipeline has ended in order, so that no frame can be torn.
    pub fn open(config: &Config, positions: &Positions, was_synced: bool) -> io::Result<Self> {
        let mut spools = BTreeMap::new();
        for topic in config.topics() {
            spools.insert(topic.clone(), open(config, positions, &topic)?);
        }

        for name in names_in(&config.state_dir.join(DIRECTORY))? {
            let Some(topic) = topic_of(&name).filter(|topic| !spools.contains_key(topic)) else { continue };
            if let Some(spool) = open_without_input(config, positions, &topic)? {
                spools.insert(topic, spool);
            }
        }

        import_shared(config, positions, &mut spools).map_err(|error| {
            let message = format!(
                "the spool of an earlier release can't be split by topic, which needs 32 MiB of free space; its \
                 records are kept: {error}"
            );
            io::Error::new(error.kind(), message)
        })?;

        // A spool frees and drops whole segments, so they must be smaller than its reserve.
        let budget = Budget::new(config.spool.max_bytes, spools.len());
        for spool in spools.values_mut() {
            spool.file_bytes = spool.file_bytes.min(budget.reserve / 2).max(FILE_BYTES.0);
            if was_synced {
                spool.count_cut();
            }
        }
        Ok(Self { spools, budget })
    }
}

fn path_of(config: &Config, topic: &TopicName) -> PathBuf {
    config.state_dir.join(DIRECTORY).join(directory_name(topic))
}

fn open(config: &Config, positions: &Positions, topic: &TopicName) -> io::Result<Spool> {
    Spool::open(
        &path_of(config, topic),
        config.spool.max_bytes,
        config.spool.when_full,
        positions.spool(topic),
    )
}

/// Opens the spool of a topic that no input names, if it has undelivered records. A delivered one is deleted.
fn open_without_input(
    config: &Config,
    positions: &Positions,
    topic: &TopicName,
) -> io::Result<Option<Spool>> {
    let path = path_of(config, topic);
    if !path.is_dir() {
        return Ok(None);
    }

    let mut spool = open(config, positions, topic)?;
    let start = spool.read;
    let Some((Frame { topic: owner, .. }, _)) = spool.next()? else {
        // The sender counts what was lost.
        if spool.was_cut || spool.corruptions > 0 {
            return Ok(Some(spool));
        }
        remove(spool)?;
        return Ok(None);
    };
    spool.read = start;

    // A user has set it aside under another name.
    if owner != *topic {
        tracing::warn!(directory = %path.display(), %owner, "ignoring a renamed spool");
        return Ok(None);
    }

    tracing::info!(%topic, directory = %path.display(), "no input names this topic; its spool is still sent");
    Ok(Some(spool))
}

/// The name of a topic's directory. Some file systems take `Logs` for `logs`, so a name with capitals gets a
/// checksum, which fits within 255 characters.
fn directory_name(topic: &TopicName) -> String {
    let name = topic.as_str();
    if !name.contains(|character: char| character.is_ascii_uppercase()) {
        return name.to_owned();
    }
    format!("{name}{SUFFIX_MARK}{:05x}", crc32fast::hash(name.as_bytes()) >> 12)
}

/// The topic whose directory has this name.
fn topic_of(directory: &str) -> Option<TopicName> {
    let name = directory.split(SUFFIX_MARK).next().filter(|name| TopicName::is_valid(name))?;
    Some(TopicName::new(name)).filter(|topic| directory_name(topic) == directory)
}

/// Deletes a spool that is read to its end. The caller must know its records to be delivered or copied.
fn remove(spool: Spool) -> io::Result<()> {
    assert!(!spool.has_more(), "a spool with unread records is kept");
    for segment in &spool.segments {
        fs::remove_file(spool.path(segment.number))?;
    }

    // The directory may be absent, be a mount point, or hold somebody else's files.
    let _ = fs::remove_dir(&spool.dir);
    Ok(())
}

/// Moves the undelivered records of the shared spool to their topics' spools, in order.
///
/// A segment is deleted only when the copies of its records are durable. So the import needs the space of
/// one segment, and a crash repeats at most that segment's records.
fn import_shared(
    config: &Config,
    positions: &Positions,
    spools: &mut BTreeMap<TopicName, Spool>,
) -> io::Result<()> {
    let directory = config.state_dir.join(SHARED_DIRECTORY);
    let limits = &config.spool;
    let mut shared = Spool::open(&directory, limits.max_bytes, limits.when_full, positions.shared_spool())?;

    let mut segment = 0;
    while let Some((Frame { topic, routing, messages }, after)) = shared.next()? {
        if after.file > segment {
            segment = after.file;
            spools.values_mut().try_for_each(Spool::sync)?;
            shared.release(Cursor { file: segment, at: 0 })?;
        }

        let spool = match spools.entry(topic.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(open(config, positions, &topic)?),
        };
        // These records were accepted already, so no limit applies to them. The sender sets the next one.
        spool.set_limit(u64::MAX);
        let messages: Vec<&Message> = messages.iter().collect();
        let is_appended = spool.append(&topic, routing, &messages, Share::All)?;
        assert!(is_appended, "a spool without a limit has room");
    }

    spools.values_mut().try_for_each(Spool::sync)?;
    remove(shared)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::{Files, WhenFull};
    use crate::item::Origin;

    /// Opens the state directory for one input with this topic.
    fn open_for(directory: &Path, topic: &str) -> (BTreeMap<TopicName, Spool>, Positions) {
        let files = vec![Files::with_paths(Vec::new())];
        let config = Config { state_dir: directory.into(), topic: topic.into(), files, ..Config::default() };
        let (positions, _) = Positions::open(directory).unwrap();
        (Spools::open(&config, &positions, true).unwrap().spools, positions)
    }

    fn drain(spool: &mut Spool) -> Vec<String> {
        let messages = std::iter::from_fn(|| spool.next().unwrap()).flat_map(|(frame, _)| frame.messages);
        messages.map(|message| String::from_utf8(message.value.unwrap().to_vec()).unwrap()).collect()
    }

    #[test]
    fn a_shared_spool_of_several_segments_is_split_once_and_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SHARED_DIRECTORY);
        let mut shared = Spool::open(&path, 1 << 20, WhenFull::Block, Cursor::default()).unwrap();
        let topics = ["even", "Odd"].map(TopicName::from);
        for number in 0..2_000 {
            assert!(shared.push(&topics[number % 2], &Message::of(number.to_string())).unwrap());
        }
        assert!(shared.segments.len() > 2);

        let (_, delivered) = shared.next().unwrap().unwrap();
        let saved = serde_json::json!({"clean": true, "files": [], "journals": {}, "spool": delivered});
        fs::write(directory.path().join("positions.json"), saved.to_string()).unwrap();

        for _ in 0..2 {
            let (mut spools, _) = open_for(directory.path(), "even");
            for (topic, first) in topics.iter().zip([2, 1]) {
                let expected: Vec<_> =
                    (first..2_000).step_by(2).map(|number: u32| number.to_string()).collect();
                assert_eq!(drain(spools.get_mut(topic).unwrap()), expected);
            }
            assert!(!path.exists());
        }
    }

    #[test]
    fn a_topic_without_an_input_keeps_its_spool_until_that_is_delivered() {
        let directory = tempfile::tempdir().unwrap();
        let old = TopicName::from("old");
        let (mut spools, _) = open_for(directory.path(), "old");
        assert!(spools.get_mut(&old).unwrap().push(&old, &Message::of("kept")).unwrap());

        let (mut spools, mut positions) = open_for(directory.path(), "new");
        assert_eq!(drain(spools.get_mut(&old).unwrap()), ["kept"]);
        positions.delivered(&old, Origin::Spool(spools[&old].read()));
        positions.save(true).unwrap();

        assert!(!open_for(directory.path(), "new").0.contains_key(&old));
        assert!(!directory.path().join("spools/old").exists());

        // The saved position is the deleted spool's, and hides no record of a new one.
        let (mut spools, _) = open_for(directory.path(), "old");
        assert!(spools.get_mut(&old).unwrap().push(&old, &Message::of("next")).unwrap());
        assert_eq!(drain(open_for(directory.path(), "old").0.get_mut(&old).unwrap()), ["next"]);
    }

    #[test]
    fn a_renamed_spool_and_a_plain_file_are_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let old = TopicName::from("old");
        let (mut spools, _) = open_for(directory.path(), "old");
        assert!(spools.get_mut(&old).unwrap().push(&old, &Message::of("kept")).unwrap());

        let aside = directory.path().join("spools/old.aside");
        fs::rename(directory.path().join("spools/old"), &aside).unwrap();
        fs::write(directory.path().join("spools/notes.txt"), "").unwrap();
        assert_eq!(open_for(directory.path(), "new").0.len(), 1);
        assert_eq!(names_in(&aside).unwrap().len(), 1);
    }

    #[test]
    fn directories_differ_by_more_than_case_and_fit_a_file_name() {
        let topics = ["logs", "Logs", "LOGS", &"X".repeat(249)].map(TopicName::from);
        let names = topics.each_ref().map(directory_name);
        for (topic, name) in topics.iter().zip(&names) {
            assert_eq!(topic_of(name).as_ref(), Some(topic));
            assert_eq!(names.iter().filter(|other| other.eq_ignore_ascii_case(name)).count(), 1);
            assert!(name.len() <= 255);
        }
        assert_eq!(topic_of("lost+found"), None);
    }

    #[test]
    fn backlogs_of_many_topics_leave_each_half_of_its_limit() {
        let limit_of = |budget: Budget, sizes: &[u64], topic: usize| {
            let claims: u64 = sizes.iter().map(|bytes| budget.claim(*bytes)).sum();
            budget.limit(claims - budget.claim(sizes[topic]))
        };

        for topics in [1, 2, 10, 50] {
            let budget = Budget::new(1_000_000, topics);
            let mut sizes = vec![0; topics];
            assert_eq!(limit_of(budget.for_backlogs(), &sizes, 0), limit_of(budget, &sizes, 0) / 2);

            for topic in 0..topics {
                sizes[topic] = limit_of(budget.for_backlogs(), &sizes, topic);
            }
            assert!(
                (0..topics).all(|topic| sizes[topic] * 2 <= limit_of(budget, &sizes, topic)),
                "{sizes:?}"
            );
        }
    }

    #[test]
    fn a_topic_takes_all_but_the_reserves_of_the_others() {
        assert_eq!(Budget::new(120, 1).limit(0), 120);

        let budget = Budget::new(120, 3);
        assert_eq!(budget.limit(budget.claim(0) + budget.claim(5)), 80);
        assert_eq!(budget.limit(budget.claim(80) + budget.claim(0)), 20);
        // A spool may have grown under another configuration.
        assert_eq!(budget.limit(budget.claim(500) + budget.claim(0)), 20);
    }
}
