//! The names of the files in a replica's directory. A file with any other name doesn't belong to Loggos.
//! Pure.

pub(crate) const LOG_SUFFIX: &str = ".log";
pub(crate) const INDEX_SUFFIX: &str = ".index";
pub(crate) const SNAPSHOT_SUFFIX: &str = ".producers";
pub(crate) const ABORTED_SUFFIX: &str = ".aborted";
pub(crate) const CLEANED_SUFFIX: &str = ".cleaned";
pub(crate) const SWAP_SUFFIX: &str = ".swap";
pub(crate) const FENCE_SUFFIX: &str = ".fence";
/// The extension of the temporary copy that replaces a segment file before the first write, if that file was
/// imported from Kafka as a hard link.
pub(crate) const COPY_EXTENSION: &str = "copy";

pub(crate) const REPLICA_FILE: &str = "replica.json";
/// The name to which `replica.json` is renamed once the replica's deletion is in the journal. After a crash,
/// this file shows that the directory may be removed.
pub(crate) const DELETED_FILE: &str = "deleted.json";
/// The file that records why and when a replica became a stray: a directory that is kept on disk, but not
/// served.
pub(crate) const STRAY_FILE: &str = "stray.json";

const OFFSET_DIGITS: usize = 20;
const POSITION_DIGITS: usize = 32;

/// Whether Loggos makes files of this name in a replica's directory.
pub(crate) fn is_replica_file(name: &str) -> bool {
    let numbered = [INDEX_SUFFIX, SNAPSHOT_SUFFIX, ABORTED_SUFFIX, CLEANED_SUFFIX];
    let stem = numbered.iter().find_map(|suffix| name.strip_suffix(suffix));
    let stem = stem.or_else(|| name.strip_suffix(COPY_EXTENSION)?.strip_suffix('.'));
    let is_position =
        |text: &str| text.len() == POSITION_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());

    is_description(name)
        || has_records(name)
        || stem.is_some_and(is_offset)
        || name.strip_suffix(FENCE_SUFFIX).is_some_and(is_position)
}

/// Whether `name` is a segment file, or a `.swap` file that is about to become a segment.
pub(crate) fn has_records(name: &str) -> bool {
    let swapped = name.strip_suffix(SWAP_SUFFIX).and_then(|offsets| offsets.split_once('-'));
    name.strip_suffix(LOG_SUFFIX).is_some_and(is_offset)
        || swapped.is_some_and(|(base, end)| is_offset(base) && is_offset(end))
}

/// Whether `name` is one of the JSON files that identify a replica's directory.
pub(crate) fn is_description(name: &str) -> bool {
    // These files are replaced by writing `<name>.new` and renaming it. A `.new` file that a crash has left
    // counts too.
    let name = name.trim_suffix(".new");
    [REPLICA_FILE, STRAY_FILE, DELETED_FILE].contains(&name)
}

fn is_offset(text: &str) -> bool {
    text.len() == OFFSET_DIGITS && text.bytes().all(|byte| byte.is_ascii_digit())
}
