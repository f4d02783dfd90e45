//! One spool on a real disk: order, restarts, corruption and limits.

use std::os::unix::fs::PermissionsExt;

use loggos_protocol::ids::Timestamp;

use super::*;

impl Spool {
    /// Appends one record.
    pub(super) fn push(&mut self, topic: &TopicName, message: &Message) -> io::Result<bool> {
        self.append(topic, Routing::Key, &[message], Share::All)
    }
}

fn message(n: u64) -> Message {
    Message::of(format!("record {n} {}", "x".repeat(900)))
        .with_header("host", "h")
        .with_timestamp(Timestamp::new(5))
}

fn fill(spool: &mut Spool, numbers: std::ops::Range<u64>) -> u64 {
    let topic = TopicName::from("t");
    numbers.filter(|n| spool.push(&topic, &message(*n)).expect("a writable disk")).count() as u64
}

fn drain(spool: &mut Spool) -> Vec<Message> {
    let mut all = Vec::new();
    while let Some((Frame { topic, messages, .. }, _)) = spool.next().expect("a readable disk") {
        assert_eq!(topic.as_str(), "t");
        all.extend(messages);
    }
    all
}

#[test]
fn what_goes_in_comes_out_in_order_after_a_restart_too() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = |delivered| Spool::open(dir.path(), 1 << 20, WhenFull::Block, delivered).expect("a spool");
    let mut spool = open(Cursor::default());
    assert_eq!(fill(&mut spool, 0..100), 100);
    let (first, after_first) = spool.next().expect("readable").expect("there");
    assert_eq!(first.messages, [message(0)]);
    drop(spool);
    let mut spool = open(after_first);
    fill(&mut spool, 100..120);
    let expected: Vec<Message> = (1..120).map(message).collect();
    assert_eq!(drain(&mut spool), expected);
    assert!(!spool.has_more());
    let end = spool.read();
    spool.release(end).expect("removable");
    assert!(open(end).next().expect("readable").is_none());
}

#[test]
fn delivered_records_make_room_even_in_a_segment_that_could_grow() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spool = Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
    fill(&mut spool, 0..1);
    spool.set_limit(spool.bytes());
    assert_eq!(fill(&mut spool, 1..2), 0);
    assert!(spool.is_full(Share::All));

    drain(&mut spool);
    spool.release(spool.read()).expect("removable");
    assert_eq!(fill(&mut spool, 1..2), 1);
    assert_eq!(drain(&mut spool), [message(1)]);
}

#[test]
fn only_its_owner_can_read_a_segment() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spool = Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
    fill(&mut spool, 0..1);

    let segment = fs::metadata(spool.path(spool.end().file)).expect("a segment");
    assert_eq!(segment.permissions().mode() & 0o077, 0);
}

#[test]
fn what_follows_the_end_can_be_skipped_whether_its_file_was_there_or_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spool = Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
    for round in 0..2_000 {
        let from = spool.end();
        fill(&mut spool, round..round + 1);
        assert!(spool.read() >= from, "round {round}: {:?} is before {from:?}", spool.read());
        spool.skip_to(spool.end());
        assert!(!spool.has_more());
        spool.release(spool.end()).expect("removable");
    }
    assert!(spool.end().file > 2, "files have come and gone");
}

#[test]
fn a_torn_frame_is_dropped_and_the_next_one_follows() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spool = Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
    fill(&mut spool, 0..10);
    let path = spool.path(spool.end().file);
    drop(spool);
    let file = OpenOptions::new().write(true).open(&path).expect("there");
    file.set_len(file.metadata().expect("there").len() - 3).expect("truncated");
    let mut spool = Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
    fill(&mut spool, 10..11);
    let expected: Vec<Message> = (0..9).chain(10..11).map(message).collect();
    assert_eq!(drain(&mut spool), expected);
}

#[test]
fn the_undelivered_records_behind_a_zeroed_block_are_counted() {
    for (delivered_frames, kept, counted) in [(0, 3, 7), (5, 5, 0)] {
        let dir = tempfile::tempdir().expect("a directory");
        let open = |delivered| Spool::open(dir.path(), 1 << 20, WhenFull::Block, delivered).expect("a spool");
        let mut spool = open(Cursor::default());
        let mut starts = Vec::new();
        for number in 0..10 {
            starts.push(spool.end());
            fill(&mut spool, number..number + 1);
        }

        let file = OpenOptions::new().write(true).open(spool.path(starts[3].file)).expect("there");
        file.write_all_at(&[0; 16], starts[3].at).expect("writable");
        let mut spool = open(starts[delivered_frames]);
        spool.count_cut();
        assert_eq!((drain(&mut spool).len(), spool.take_corruptions()), (kept, counted));
    }
}

/// Inverts the last byte of the frame that ends at `end`.
fn corrupt(spool: &Spool, end: Cursor) {
    let path = spool.path(end.file);
    let mut bytes = fs::read(&path).expect("readable");
    bytes[end.at as usize - 1] ^= 0xff;
    fs::write(&path, bytes).expect("writable");
}

#[test]
fn a_corrupt_frame_loses_only_its_own_records() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = |delivered| Spool::open(dir.path(), 1 << 20, WhenFull::Block, delivered).expect("a spool");
    let mut spool = open(Cursor::default());
    fill(&mut spool, 0..2);
    corrupt(&spool, spool.end());
    fill(&mut spool, 2..4);

    let expected = [0, 2, 3].map(message);
    assert_eq!(drain(&mut spool), expected);
    assert_eq!(spool.take_corruptions(), 1);
    assert_eq!(drain(&mut open(Cursor::default())), expected);
}

#[test]
fn a_start_leaves_older_segments_unread_and_their_corruption_is_skipped_later() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
    let mut spool = open();
    fill(&mut spool, 0..2);
    corrupt(&spool, spool.end());
    spool.roll().expect("writable");
    fill(&mut spool, 2..3);

    let mut reopened = open();
    assert_eq!(reopened.bytes(), spool.bytes());
    assert_eq!(drain(&mut reopened), [0, 2].map(message));
}

#[test]
fn appends_within_half_evict_nothing_and_keep_their_routing() {
    let topic = TopicName::from("t");
    for when_full in [WhenFull::Block, WhenFull::DropOldest] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut spool = Spool::open(dir.path(), 10_000, when_full, Cursor::default()).expect("a spool");
        while spool.append(&topic, Routing::HostAndKey, &[&message(0)], Share::Half).expect("writable") {}
        assert!((45..=50).contains(&spool.used_percent()));
        assert!(spool.bytes() <= 5_000 && spool.is_full(Share::Half) && !spool.is_full(Share::All));
        assert_eq!((fill(&mut spool, 0..1), spool.dropped()), (1, 0));

        let frames = std::iter::from_fn(|| spool.next().expect("readable"));
        let mut routings = Vec::from_iter(frames.map(|(frame, _)| frame.routing));
        routings.dedup();
        assert_eq!(routings, [Routing::HostAndKey, Routing::Key]);
    }
}

#[test]
fn evicted_records_in_flight_count_as_dropped_unless_they_are_delivered() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spool =
        Spool::open(dir.path(), 1 << 20, WhenFull::DropOldest, Cursor::default()).expect("a spool");
    fill(&mut spool, 0..5);
    let (_, delivered) = spool.next().expect("readable").expect("there");
    spool.next().expect("readable").expect("there");

    spool.set_limit(spool.bytes());
    fill(&mut spool, 5..6);
    assert!(spool.is_evicting());
    assert_eq!(spool.dropped(), 3);
    assert_eq!(spool.drop_evicted(delivered), 1);
    assert_eq!(spool.dropped(), 4);
}

#[test]
fn new_records_are_read_after_a_truncation_before_the_cursor() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = |delivered| Spool::open(dir.path(), 1 << 20, WhenFull::Block, delivered).expect("a spool");
    let mut spool = open(Cursor::default());
    fill(&mut spool, 0..2);
    corrupt(&spool, spool.end());

    let mut spool = open(spool.end());
    fill(&mut spool, 2..3);
    assert_eq!(drain(&mut spool), [message(2)]);
}

#[test]
fn a_full_spool_rejects_or_drops_the_oldest_and_counts_them() {
    let random = |n: u64| {
        // Text that compresses badly.
        let text: String = (0..200u64)
            .map(|i| format!("{:x}", (n * 7_919 + i).wrapping_mul(0x9E37_79B9_7F4A_7C15)))
            .collect();
        Message::of(text).with_timestamp(Timestamp::new(n as i64))
    };
    let topic = TopicName::from("t");
    for when_full in [WhenFull::Block, WhenFull::DropOldest] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut spool = Spool::open(dir.path(), 1 << 20, when_full, Cursor::default()).expect("a spool");
        let taken = (0..1_000).filter(|n| spool.push(&topic, &random(*n)).expect("writable")).count();
        let left = drain(&mut spool);
        assert!(spool.bytes() <= 1 << 20);
        match when_full {
            WhenFull::Block => {
                assert!(taken < 1_000 && left.len() == taken && spool.dropped() == 0);
                assert_eq!(left[0], random(0));
            }
            WhenFull::DropOldest => {
                assert_eq!(taken, 1_000);
                assert_eq!(left.len() as u64 + spool.dropped(), 1_000);
                assert_eq!(*left.last().expect("some"), random(999));
            }
        }
    }
}
