//! The lines that wait for the log's writer, within a limit of bytes. Pure.

use std::collections::VecDeque;

/// The room for ordinary lines: some 20,000.
const ORDINARY_BYTES: usize = 4 << 20;
/// The room for reserved lines: 200,000 former offsets of 160 bytes, even if none is read meanwhile.
const RESERVED_BYTES: usize = 32 << 20;
/// The memory that a line takes beside its text.
const LINE_OVERHEAD: usize = 64;
/// The capacity that an empty backlog keeps.
const LINES_WHEN_IDLE: usize = 64;

/// The two rooms are apart, so that a flood of one kind of lines drops none of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    Ordinary,
    Reserved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

#[derive(Debug)]
pub(super) struct Line {
    pub text: Vec<u8>,
    pub room: Room,
    pub stream: Stream,
}

impl Line {
    fn size(&self) -> usize {
        self.text.capacity() + LINE_OVERHEAD
    }
}

/// Lines are numbered from 1, in the order in which they are accepted.
#[derive(Debug)]
pub(super) struct Backlog {
    lines: VecDeque<Line>,
    ordinary_bytes: usize,
    reserved_bytes: usize,
    /// The number of the last accepted line.
    pub accepted: u64,
    /// The number of the last reserved line.
    pub last_reserved: u64,
    /// The number of the last line that the writer is done with.
    pub finished: u64,
    /// How many lines did not fit, or could not be written.
    pub dropped: u64,
    /// How many of these the log has reported.
    reported: u64,
    /// The line after which the next report is due: the last one before a gap.
    before_gap: u64,
}

impl Backlog {
    pub const fn new() -> Self {
        Self {
            lines: VecDeque::new(),
            ordinary_bytes: 0,
            reserved_bytes: 0,
            accepted: 0,
            last_reserved: 0,
            finished: 0,
            dropped: 0,
            reported: 0,
            before_gap: 0,
        }
    }

    /// Appends a line, or drops it if its room is full.
    pub fn push(&mut self, line: Line) {
        let (used, limit) = self.room(line.room);
        if *used + line.size() > limit {
            self.count_dropped();
            return;
        }

        *used += line.size();
        self.accepted += 1;
        if line.room == Room::Reserved {
            self.last_reserved = self.accepted;
        }
        self.lines.push_back(line);
    }

    /// Takes the oldest line. The writer calls [`Backlog::finish`] before it takes the next.
    pub fn pop(&mut self) -> Option<Line> {
        let Some(line) = self.lines.pop_front() else {
            self.lines.shrink_to(LINES_WHEN_IDLE);
            return None;
        };

        *self.room(line.room).0 -= line.size();
        Some(line)
    }

    /// The dropped lines to report, now that the current line is written. A report waits for the lines before
    /// the gap, so a slow reader gets one for each backlog, and not one for each line.
    pub fn take_report(&mut self) -> Option<u64> {
        let current = self.finished + 1;
        if self.dropped == self.reported || current < self.before_gap {
            return None;
        }

        // The report is a reserved line. If it were dropped too, the log would never show this count.
        if self.reserved_bytes > RESERVED_BYTES / 2 {
            return None;
        }

        let count = self.dropped - self.reported;
        self.reported = self.dropped;
        Some(count)
    }

    /// Ends the current line.
    pub fn finish(&mut self, is_written: bool) {
        self.finished += 1;
        debug_assert!(self.finished <= self.accepted, "a line is finished twice");
        if !is_written {
            self.count_dropped();
        }
    }

    fn count_dropped(&mut self) {
        if self.dropped == self.reported {
            self.before_gap = self.accepted;
        }
        self.dropped += 1;
    }

    /// The used bytes of a room, and its limit.
    fn room(&mut self, room: Room) -> (&mut usize, usize) {
        match room {
            Room::Ordinary => (&mut self.ordinary_bytes, ORDINARY_BYTES),
            Room::Reserved => (&mut self.reserved_bytes, RESERVED_BYTES),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(room: Room, bytes: usize) -> Line {
        Line { text: vec![b'x'; bytes], room, stream: Stream::Stderr }
    }

    /// Writes all lines. Returns their rooms, and the reports.
    fn write_all(backlog: &mut Backlog) -> (Vec<Room>, Vec<u64>) {
        let mut rooms = Vec::new();
        let mut reports = Vec::new();
        while let Some(line) = backlog.pop() {
            rooms.push(line.room);
            reports.extend(backlog.take_report());
            backlog.finish(true);
        }
        (rooms, reports)
    }

    #[test]
    fn a_flood_is_counted_and_reported_once_and_leaves_the_reserved_room() {
        let mut backlog = Backlog::new();
        for _ in 0..10 {
            backlog.push(line(Room::Ordinary, ORDINARY_BYTES / 2 - LINE_OVERHEAD));
        }
        backlog.push(line(Room::Reserved, 100));
        assert_eq!((backlog.dropped, backlog.last_reserved), (8, 3));
        assert_eq!(write_all(&mut backlog), (vec![Room::Ordinary, Room::Ordinary, Room::Reserved], vec![8]));

        backlog.push(line(Room::Ordinary, ORDINARY_BYTES - LINE_OVERHEAD));
        assert_eq!(write_all(&mut backlog), (vec![Room::Ordinary], Vec::new()));
        assert_eq!((backlog.finished, backlog.dropped), (backlog.accepted, 8));
    }

    #[test]
    fn the_reserved_room_is_bounded_too() {
        let mut backlog = Backlog::new();
        for _ in 0..3 {
            backlog.push(line(Room::Reserved, RESERVED_BYTES / 2 - LINE_OVERHEAD));
        }
        backlog.push(line(Room::Ordinary, 100));
        assert_eq!((backlog.accepted, backlog.dropped), (3, 1));
    }

    #[test]
    fn a_report_waits_until_the_reserved_room_can_take_it() {
        let mut backlog = Backlog::new();
        for _ in 0..2 {
            backlog.push(line(Room::Ordinary, ORDINARY_BYTES - LINE_OVERHEAD));
        }
        backlog.push(line(Room::Reserved, RESERVED_BYTES - LINE_OVERHEAD));

        backlog.pop();
        assert_eq!(backlog.take_report(), None);
        backlog.finish(true);
        assert_eq!(write_all(&mut backlog).1, [1]);
    }

    #[test]
    fn lines_that_failed_are_reported_after_the_next_that_is_written() {
        let mut backlog = Backlog::new();
        for _ in 0..2 {
            backlog.push(line(Room::Ordinary, 100));
            backlog.pop();
            backlog.finish(false);
        }

        backlog.push(line(Room::Ordinary, 100));
        assert_eq!(write_all(&mut backlog).1, [2]);
    }
}
