//! What the cursors of journal entries tell. Pure.
//!
//! A cursor is `s=SEQUENCE;i=NUMBER;b=BOOT;m=TIME_SINCE_BOOT;t=TIME;x=HASH`. journald numbers the entries of
//! all its files in one sequence.

use std::time::Duration;

fn field<'a>(cursor: &'a str, prefix: &str) -> Option<&'a str> {
    cursor.split(';').find_map(|part| part.strip_prefix(prefix))
}

/// The entry's number. Only recent versions of `journalctl` also print it as `__SEQNUM`.
pub fn sequence_number(cursor: &str) -> Option<u64> {
    u64::from_str_radix(field(cursor, "i=")?, 16).ok()
}

/// The time of day at which the entry was written.
pub fn time(cursor: &str) -> Option<Duration> {
    u64::from_str_radix(field(cursor, "t=")?, 16).ok().map(Duration::from_micros)
}

fn agree(one: &str, other: &str, prefix: &str) -> bool {
    field(one, prefix).is_some_and(|value| field(other, prefix) == Some(value))
}

/// Whether both name one entry. It may get another number when journald moves it from memory to disk.
pub fn is_same_entry(one: &str, other: &str) -> bool {
    one == other || ["b=", "m=", "t=", "x="].into_iter().all(|prefix| agree(one, other, prefix))
}

pub fn is_same_sequence(one: &str, other: &str) -> bool {
    agree(one, other, "s=")
}

pub fn is_same_boot(one: &str, other: &str) -> bool {
    agree(one, other, "b=")
}

/// How many numbers lie between two entries; `None` unless the second has the higher one.
pub fn numbers_between(earlier: &str, later: &str) -> Option<u64> {
    sequence_number(later)?.checked_sub(sequence_number(earlier)?)?.checked_sub(1)
}

/// Whether the entry is of the boot with this UUID.
pub fn is_of_boot(cursor: &str, boot_id: &str) -> bool {
    field(cursor, "b=") == Some(boot_id.replace('-', "").as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURSOR: &str = "s=739ad4;i=1f;b=a1a1;m=3e8;t=63f1;x=9c";

    #[test]
    fn an_entry_has_the_number_in_its_cursor() {
        assert_eq!(sequence_number(CURSOR), Some(31));
        assert_eq!(sequence_number("s=739ad4;b=a1a1"), None);
    }

    #[test]
    fn an_entry_is_the_same_under_another_number() {
        assert!(is_same_entry(CURSOR, "s=55;i=1;b=a1a1;m=3e8;t=63f1;x=9c"));
        assert!(!is_same_entry(CURSOR, "s=739ad4;i=20;b=a1a1;m=3e8;t=63f1;x=9d"));
        assert!(is_same_entry("a", "a") && !is_same_entry("a", "b"));
    }

    #[test]
    fn numbers_are_counted_only_forwards() {
        let later = ["i=20", "i=2a", "i=1f"];
        assert_eq!(later.map(|later| numbers_between(CURSOR, later)), [Some(0), Some(10), None]);
    }
}
