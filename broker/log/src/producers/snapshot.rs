//! The stored forms of producer state (docs/internals/formats.md). A log with few idempotent producers stores
//! them inline in the directory's checkpoint, which saves a sync per log. Any other state is a binary
//! snapshot in the log's directory. Pure.

use std::collections::VecDeque;
use std::ops::Range;

use loggos_protocol::coding::BufExt;
use loggos_protocol::ids::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use serde::{Deserialize, Serialize};

use super::aborted::{AbortedFile, AbortedIndex, AbortedTransaction, ProducerFileId};
use super::state::{BatchMetadata, LastMarker, OpenTransaction, ProducerState};
use super::{ProducerStateManager, UnreplicatedMarker};

const SNAPSHOT_MAGIC: &[u8] = b"LGP1";
const ABORTED_MAGIC: &[u8] = b"LGA1";
/// The most producers of one log that are written inline into the checkpoint. Reading accepts any number.
const INLINE_MAX: usize = 16;

/// An idempotent producer's state as the checkpoint stores it inline.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InlineProducer {
    epoch: ProducerEpoch,
    batches: VecDeque<BatchMetadata>,
    seen: Timestamp,
}

impl ProducerStateManager {
    pub(crate) fn from_inline(inline: Vec<(ProducerId, InlineProducer)>) -> Self {
        let states = inline.into_iter().filter_map(|(id, InlineProducer { epoch, batches, seen })| {
            let next_sequence = batches.back()?.last.plus(1);
            let state = ProducerState { epoch, next_sequence, batches, seen, ..ProducerState::default() };
            Some((id, Box::new(state)))
        });
        Self { states: states.collect(), ..Self::default() }
    }

    /// The producer state in the form that is stored inside the checkpoint file. `None` if the state has
    /// transactions, has too many producers or needs a rebuild, and so needs a snapshot file.
    pub(crate) fn to_inline(&self) -> Option<Vec<(ProducerId, InlineProducer)>> {
        // Whether the log has had any transaction. Every transaction marker is either in `unreplicated` or
        // has raised `undoable_from`, so the index of aborted transactions needs no check of its own.
        let has_transactions =
            !self.unstable.is_empty() || !self.unreplicated.is_empty() || self.undoable_from > Offset::ZERO;
        if has_transactions || self.needs_rebuild || self.states.len() > INLINE_MAX {
            return None;
        }

        debug_assert!(self.open().next().is_none(), "the inline form would lose an open transaction");
        let inline = |state: &ProducerState| InlineProducer {
            epoch: state.epoch,
            batches: state.batches.clone(),
            seen: state.seen,
        };
        Some(self.states.iter().map(|(id, state)| (*id, inline(state))).collect())
    }

    /// Encodes a snapshot of the state. `None` if nothing has changed since the last snapshot.
    ///
    /// The state counts as saved from here on, so the caller must keep the bytes until they are durable.
    pub(crate) fn take_snapshot(&mut self) -> Option<Vec<u8>> {
        if self.is_saved {
            return None;
        }
        self.is_saved = true;

        let mut out = SNAPSHOT_MAGIC.to_vec();
        (self.states.len() as u32).put(&mut out);
        for (id, state) in &self.states {
            id.put(&mut out);
            state.put(&mut out);
        }
        self.unreplicated.put(&mut out);
        self.undoable_from.put(&mut out);
        self.aborted.put(&mut out);
        self.needs_rebuild.put(&mut out);

        debug_assert!(
            Self::from_snapshot(&out).is_some_and(|read| read.states == self.states),
            "a snapshot restores the states"
        );
        Some(out)
    }

    pub(crate) fn into_snapshot(mut self) -> Vec<u8> {
        self.is_saved = false;
        self.take_snapshot().expect("the state is unsaved")
    }

    pub(crate) fn from_snapshot(bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes.strip_prefix(SNAPSHOT_MAGIC)?;
        let states = (0..u32::take(rest)?)
            .map(|_| Some((ProducerId::take(rest)?, Box::new(ProducerState::take(rest)?))));
        let mut producers = Self {
            states: states.collect::<Option<_>>()?,
            unreplicated: Field::take(rest)?,
            undoable_from: Field::take(rest)?,
            aborted: Field::take(rest)?,
            needs_rebuild: Field::take(rest)?,
            is_saved: true,
            ..Self::default()
        };

        producers.unstable.extend(producers.states.values().filter_map(|state| state.first_offset()));
        producers.unstable.extend(producers.unreplicated.iter().filter_map(UnreplicatedMarker::first_offset));
        Some(producers)
    }
}

pub fn encode_aborted(entries: &[AbortedTransaction]) -> Vec<u8> {
    let mut out = ABORTED_MAGIC.to_vec();
    entries.to_vec().put(&mut out);
    out
}

/// Decodes an `.aborted` file, which is a part of the index of aborted transactions. `None` if the bytes are
/// invalid.
pub fn decode_aborted(bytes: &[u8]) -> Option<Vec<AbortedTransaction>> {
    Field::take(&mut bytes.strip_prefix(ABORTED_MAGIC)?)
}

/// A value with a big-endian encoding.
trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(rest: &mut &[u8]) -> Option<Self>;
}

/// Implements [`Field`]. A list is a `u32` count and its items; a struct is its fields in the given order.
macro_rules! encode {
    (integers $($name:ty),*) => {$(
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }
            fn take(rest: &mut &[u8]) -> Option<Self> {
                rest.try_get_array().ok().map(Self::from_be_bytes)
            }
        }
    )*};
    (ids $($name:ty),*) => {$(
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                self.raw().put(out);
            }
            fn take(rest: &mut &[u8]) -> Option<Self> {
                Field::take(rest).map(Self::new)
            }
        }
    )*};
    (lists $($name:ident),*) => {$(
        impl<T: Field> Field for $name<T> {
            fn put(&self, out: &mut Vec<u8>) {
                (self.len() as u32).put(out);
                self.iter().for_each(|item| item.put(out));
            }
            fn take(rest: &mut &[u8]) -> Option<Self> {
                (0..u32::take(rest)?).map(|_| T::take(rest)).collect()
            }
        }
    )*};
    (struct $name:ty: $($field:ident),*) => {
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }
            fn take(rest: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Field::take(rest)?),* })
            }
        }
    };
}

encode!(integers u8, i16, i32, u32, i64, u64);
encode!(ids Offset, ProducerId, ProducerEpoch, Sequence, Timestamp);
encode!(lists Vec, VecDeque);
encode!(struct ProducerState: epoch, next_sequence, seen, transaction, last_marker, batches);
encode!(struct OpenTransaction: first_offset, since);
encode!(struct LastMarker: offset, coordinator_epoch, ended_earlier_epoch);
encode!(struct BatchMetadata: first, last, base_offset, last_offset, timestamp);
encode!(struct UnreplicatedMarker: offset, producer_id, before);
encode!(struct AbortedIndex: start, files, recent);
encode!(struct AbortedFile: id, span);
encode!(struct ProducerFileId: number, crc);
encode!(struct Range<Offset>: start, end);
encode!(struct AbortedTransaction: producer_id, first_offset, last_offset);

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        u8::from(*self).put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        u8::take(rest).map(|byte| byte != 0)
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        if bool::take(rest)? { T::take(rest).map(Some) } else { Some(None) }
    }
}
