//! A share partition's state in the registry: how far delivery has come, and what is unfinished before that.
//! docs/internals/formats.md has the bytes.

use loggos_protocol::coding::{BufExt, VARLONG_BYTES, put_varint};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerId, Sequence, Timestamp};

use crate::{AT_ONCE, Fate, OFFSET_MAX, Offsets, len};

const FORMAT: u64 = 1;
const PENDING_TAG: u64 = 1;

/// Why a record goes to the dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Rejected,
    DeliveryLimit,
}

/// What happens next to an unfinished record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// It is delivered from this time on, or [`AT_ONCE`].
    Deliver {
        due: Timestamp,
    },
    DeadLetter(Cause),
}

/// Consecutive unfinished records in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenRun {
    pub offsets: Offsets,
    /// The deliveries that have ended.
    pub count: u16,
    pub next: Next,
}

/// A batch of dead letters that its target may have. Any leader repeats it with the same producer id and
/// sequence, so the target appends it once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingLetters {
    pub producer_id: ProducerId,
    pub base_sequence: Sequence,
    /// The batch's records in ascending order. A loss means that some attempt lacked their copies.
    pub fates: Vec<(Offsets, Fate)>,
}

impl PendingLetters {
    /// The tagged field that ends a node.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut field = Output::default();
        let mut value = Output::default();
        value.number(self.producer_id.raw() as u64);
        value.number(self.base_sequence.raw() as u64);
        value.list(&self.fates, |out, (offsets, fate)| {
            out.offsets(offsets);
            out.number(*fate as u64);
        });

        field.number(PENDING_TAG);
        field.number(value.bytes.len() as u64);
        [field.bytes, value.bytes].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self, StoredError> {
        let mut input = Input { bytes, position: 0 };
        let producer_id = ProducerId::new(input.number()?);
        let base_sequence = Sequence::new(input.number()?);
        let fates = input.list(|input| {
            let offsets = input.offsets()?;
            let code = input.number::<u64>()?;
            let fate = [Fate::DeadLettered, Fate::Dropped, Fate::Expired]
                .into_iter()
                .find(|fate| *fate as u64 == code);
            Ok((offsets, fate.ok_or(StoredError::Corrupt)?))
        })?;

        if fates.is_empty() {
            Err(StoredError::Corrupt)
        } else {
            Ok(Self { producer_id, base_sequence, fates })
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The writer's leader epoch, if a leader wrote it.
    pub leader_epoch: LeaderEpoch,
    /// Counts the writes of leaders.
    pub sequence: u64,
    /// The first offset that was neither delivered nor read ahead.
    pub end: Offset,
    /// The leader epoch of the batch before `end`, or of the leader that found it deleted, if that is known.
    pub end_epoch: LeaderEpoch,
    /// In ascending order. All other offsets before `end` are finished.
    pub runs: Vec<OpenRun>,
    pub pending: Option<PendingLetters>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoredError {
    #[error("the share state has format {0}, which a newer version wrote")]
    Format(u64),
    #[error("the share state is corrupt")]
    Corrupt,
    /// Also after two reads with a write between them.
    #[error("the share state doesn't match its child `base`")]
    OtherBase,
}

/// The part of a base that a node's runs replace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Overlay {
    pub base_sequence: u64,
    /// In ascending order.
    pub replaced: Vec<Offsets>,
}

impl Stored {
    /// The state in which delivery begins at `offset`.
    pub fn starting_at(offset: Offset) -> Self {
        Self {
            leader_epoch: LeaderEpoch::NONE,
            sequence: 0,
            end: offset.max(Offset::ZERO),
            end_epoch: LeaderEpoch::NONE,
            runs: Vec::new(),
            pending: None,
        }
    }

    /// The first unfinished offset.
    pub fn start(&self) -> Offset {
        self.runs.first().map_or(self.end, |run| run.offsets.start)
    }

    /// How many offsets of a log are unfinished. Those that retention has deleted don't count.
    pub fn lag(&self, log: Offsets) -> i64 {
        let open =
            self.runs.iter().map(|run| run.offsets.clone()).chain(std::iter::once(self.end..OFFSET_MAX));
        open.map(|open| len(&(open.start.max(log.start)..open.end.min(log.end)))).sum()
    }

    /// The part of the lag that waits neither for a time after `now` nor for a dead letter.
    pub fn backlog(mut self, log: Offsets, now: Timestamp) -> i64 {
        self.runs.retain(|run| matches!(run.next, Next::Deliver { due } if due <= now));
        self.lag(log)
    }

    /// Whether a leader has work without any member: to count deleted records, or to write letters.
    pub fn needs_leader(&self, log_start: Offset) -> bool {
        self.start() < log_start || self.runs.iter().any(|run| matches!(run.next, Next::DeadLetter(_)))
    }

    /// Forgets everything from `offset` on, because the log will have other records there.
    pub fn truncate(&mut self, offset: Offset) {
        if offset < self.end {
            self.end = offset.max(Offset::ZERO);
            self.end_epoch = LeaderEpoch::NONE;
            self.runs.retain_mut(|run| {
                run.offsets.end = run.offsets.end.min(offset);
                !run.offsets.is_empty()
            });
        }
    }

    /// The data of a node that needs no base.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_over(None)
    }

    pub(crate) fn encode_over(&self, overlay: Option<&Overlay>) -> Vec<u8> {
        let mut out = Output::default();
        // Epochs are stored plus one, so that `NONE` is 0.
        let epoch = |epoch: LeaderEpoch| (i64::from(epoch.raw()) + 1) as u64;
        for number in
            [FORMAT, epoch(self.leader_epoch), self.sequence, self.end.raw() as u64, epoch(self.end_epoch)]
        {
            out.number(number);
        }

        // A leader's writes count from 1, so 0 can stand for no base.
        out.number(overlay.map_or(0, |overlay| overlay.base_sequence));
        if let Some(overlay) = overlay {
            out.list(&overlay.replaced, Output::offsets);
        }

        let mut last_due = 0i64;
        out.list(&self.runs, |out, run| {
            out.offsets(&run.offsets);
            let kind = match run.next {
                Next::Deliver { due: AT_ONCE } => 0,
                Next::Deliver { .. } => 1,
                Next::DeadLetter(Cause::Rejected) => 2,
                Next::DeadLetter(Cause::DeliveryLimit) => 3,
            };
            out.number(u64::from(run.count) << 2 | kind);
            if let (1, Next::Deliver { due }) = (kind, run.next) {
                let change = due.raw().wrapping_sub(last_due);
                last_due = due.raw();
                // Zigzag encoding, because the change may be negative.
                out.number(((change << 1) ^ (change >> 63)) as u64);
            }
        });

        out.bytes.extend(self.pending.iter().flat_map(PendingLetters::encode));
        out.bytes
    }

    /// Decodes a node and its child `base`. `None` for an empty node, whose start is not resolved yet.
    pub fn decode(node: &[u8], base: Option<&[u8]>) -> Result<Option<Self>, StoredError> {
        if node.is_empty() {
            return Ok(None);
        }

        let (mut stored, overlay) = Input::read(node)?;
        if let Some(Overlay { base_sequence, replaced }) = overlay {
            let (base, nested) = Input::read(base.ok_or(StoredError::OtherBase)?)?;
            if nested.is_some() || base.sequence != base_sequence {
                return Err(StoredError::OtherBase);
            }
            stored.runs.extend(base.runs.into_iter().flat_map(|run| without(run, &replaced)));
            stored.runs.sort_unstable_by_key(|run| run.offsets.start);
        }

        let ascends = stored.runs.is_sorted_by(|a, b| a.offsets.end <= b.offsets.start);
        if !ascends || stored.runs.last().is_some_and(|last| last.offsets.end > stored.end) {
            return Err(StoredError::Corrupt);
        }
        Ok(Some(stored))
    }
}

/// The parts of `run` outside the ascending ranges `removed`.
fn without(mut run: OpenRun, removed: &[Offsets]) -> Vec<OpenRun> {
    let mut parts = Vec::new();
    let end = run.offsets.end;
    let first = removed.partition_point(|range| range.end <= run.offsets.start);
    for range in removed[first..].iter().take_while(|range| range.start < end) {
        parts.push(OpenRun { offsets: run.offsets.start..range.start, ..run });
        run.offsets.start = range.end;
    }

    parts.push(run);
    parts.retain(|part| !part.offsets.is_empty());
    parts
}

#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// The end of the list's previous range.
    position: i64,
}

impl Output {
    fn number(&mut self, number: u64) {
        put_varint(number, |byte| self.bytes.push(byte));
    }

    fn offsets(&mut self, offsets: &Offsets) {
        let start = offsets.start.raw();
        let end = offsets.end.raw();
        assert!(self.position <= start && start < end, "ranges ascend");
        self.number((start - self.position) as u64);
        self.number((end - start) as u64);
        self.position = end;
    }

    fn list<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Self, &T)) {
        self.position = 0;
        self.number(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }
}

struct Input<'a> {
    bytes: &'a [u8],
    /// The end of the list's previous range.
    position: i64,
}

impl Input<'_> {
    fn read(bytes: &[u8]) -> Result<(Stored, Option<Overlay>), StoredError> {
        let mut input = Input { bytes, position: 0 };
        match input.number()? {
            FORMAT => {}
            format => return Err(StoredError::Format(format)),
        }

        let leader_epoch = input.epoch()?;
        let sequence = input.number::<i64>()? as u64;
        let end = Offset::new(input.number()?);
        let end_epoch = input.epoch()?;
        let overlay = match input.number()? {
            0 => None,
            base_sequence => Some(Overlay { base_sequence, replaced: input.list(Input::offsets)? }),
        };

        let mut due = 0i64;
        let runs = input.list(|input| {
            let offsets = input.offsets()?;
            let state = input.number::<u64>()?;
            let next = match state & 3 {
                0 => Next::Deliver { due: AT_ONCE },
                1 => {
                    let change: u64 = input.number()?;
                    due = due.wrapping_add((change >> 1) as i64 ^ -((change & 1) as i64));
                    Next::Deliver { due: Timestamp::new(due) }
                }
                2 => Next::DeadLetter(Cause::Rejected),
                _ => Next::DeadLetter(Cause::DeliveryLimit),
            };
            Ok(OpenRun { offsets, count: u16::try_from(state >> 2).or(Err(StoredError::Corrupt))?, next })
        })?;

        let pending = input.tagged_fields()?;
        Ok((Stored { leader_epoch, sequence, end, end_epoch, runs, pending }, overlay))
    }

    /// Skips the fields of later versions, which this one drops when it writes.
    fn tagged_fields(&mut self) -> Result<Option<PendingLetters>, StoredError> {
        let mut previous = 0;
        let mut pending = None;
        while !self.bytes.is_empty() {
            let tag = self.number::<u64>()?;
            let length = self.number::<usize>()?;
            if tag <= previous {
                return Err(StoredError::Corrupt);
            }

            let (value, rest) = self.bytes.split_at_checked(length).ok_or(StoredError::Corrupt)?;
            if tag == PENDING_TAG {
                pending = Some(PendingLetters::decode(value)?);
            }
            self.bytes = rest;
            previous = tag;
        }
        Ok(pending)
    }

    fn number<T: TryFrom<u64>>(&mut self) -> Result<T, StoredError> {
        let number = self.bytes.try_get_varint::<VARLONG_BYTES>();
        number.and_then(|number| T::try_from(number).ok()).ok_or(StoredError::Corrupt)
    }

    fn epoch(&mut self) -> Result<LeaderEpoch, StoredError> {
        i32::try_from(self.number::<i64>()? - 1).map(LeaderEpoch::new).or(Err(StoredError::Corrupt))
    }

    fn offsets(&mut self) -> Result<Offsets, StoredError> {
        let start = self.position.checked_add(self.number()?).ok_or(StoredError::Corrupt)?;
        let end = start.checked_add(self.number()?).filter(|end| *end > start);
        self.position = end.ok_or(StoredError::Corrupt)?;
        Ok(Offset::new(start)..Offset::new(self.position))
    }

    fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, StoredError>,
    ) -> Result<Vec<T>, StoredError> {
        self.position = 0;
        (0..self.number::<usize>()?).map(|_| read(self)).collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    fn range(raw: std::ops::Range<i64>) -> Offsets {
        Offset::new(raw.start)..Offset::new(raw.end)
    }

    fn random(rng: &mut StdRng) -> Stored {
        let mut end = rng.random_range(0..1 << 40);
        let runs = (0..rng.random_range(0..20)).map(|_| {
            let start = end + rng.random_range(0..3);
            end = start + rng.random_range(1..500);
            let next = match rng.random_range(0..4) {
                0 => Next::Deliver { due: AT_ONCE },
                1 => Next::Deliver { due: Timestamp::new(rng.random()) },
                2 => Next::DeadLetter(Cause::Rejected),
                _ => Next::DeadLetter(Cause::DeliveryLimit),
            };
            OpenRun { offsets: range(start..end), count: rng.random(), next }
        });
        let runs = runs.collect();
        Stored {
            leader_epoch: LeaderEpoch::new(rng.random_range(-1..=i32::MAX)),
            sequence: 7,
            end: Offset::new(end),
            end_epoch: LeaderEpoch::new(3),
            runs,
            pending: None,
        }
    }

    #[test]
    fn a_state_is_read_as_it_was_written_and_corrupt_bytes_never_panic() {
        for seed in 0..2000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let stored = random(&mut rng);
            let mut bytes = stored.encode();
            assert_eq!(Stored::decode(&bytes, None), Ok(Some(stored.clone())), "seed {seed}");
            assert!(Stored::decode(&bytes[..rng.random_range(1..bytes.len())], None).is_err());
            let fates = vec![
                (range(1..3), Fate::DeadLettered),
                (range(3..4), Fate::Expired),
                (range(9..12), Fate::Dropped),
            ];
            let producer_id = ProducerId::new(stored.end.raw());
            let base_sequence = Sequence::new(i32::MAX);
            let pending = Some(PendingLetters { producer_id, base_sequence, fates });
            let stored = Stored { pending, ..stored };
            bytes = stored.encode();
            assert_eq!(Stored::decode(&bytes, None), Ok(Some(stored.clone())), "seed {seed}");
            let at = rng.random_range(0..bytes.len());
            bytes[at] = rng.random();
            if let Ok(Some(other)) = Stored::decode(&bytes, Some(&stored.encode())) {
                assert!(other.start() <= other.end && other.lag(Offset::ZERO..other.end) >= 0);
            }
        }
    }

    #[test]
    fn lag_counts_the_open_offsets_that_the_log_has() {
        let run = |raw| OpenRun { offsets: range(raw), count: 1, next: Next::Deliver { due: AT_ONCE } };
        let mut stored = Stored { runs: vec![run(2..4), run(7..9)], ..Stored::starting_at(Offset::new(10)) };
        assert_eq!([0..10, 3..15, 12..15, 0..8].map(|log| stored.lag(range(log))), [4, 8, 3, 3]);
        stored.truncate(Offset::new(8));
        assert_eq!((stored.start().raw(), stored.end.raw(), stored.lag(range(0..8))), (2, 8, 3));
    }

    #[test]
    fn tagged_fields_of_a_later_version_are_skipped() {
        let stored = random(&mut StdRng::seed_from_u64(0));
        let decode = |fields: &[u8]| Stored::decode(&[&stored.encode(), fields].concat(), None);
        assert_eq!(decode(&[2, 2, 0xff, 0xff, 0x80, 1, 0]), Ok(Some(stored.clone())));
        for malformed in [&[1][..], &[1, 2, 0], &[0, 0], &[2, 0, 2, 0]] {
            assert_eq!(decode(malformed), Err(StoredError::Corrupt), "{malformed:?}");
        }
    }
}
