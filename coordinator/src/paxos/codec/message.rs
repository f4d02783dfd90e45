//! Encodes and decodes peer messages. A frame has a version, the addresses, the message's kind and fields,
//! and a CRC-32 over all of these.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use loggos_protocol::coding::BufExt;

use super::super::ballot::{EnsembleId, Incarnation, SlotRange};
use super::super::digests::StateDigest;
use super::super::message::{Envelope, Heartbeat, HeartbeatAck, PaxosMessage, Promise, SlotReport};
use super::{CodecError, PaxosFields, VERSION, put_bytes, put_list, put_value, take_entries, take_value};
use crate::paxos::monotonic_time::MonotonicTime;

/// A frame's bytes besides the message: version, ensemble id, two addresses, the membership's slot, the
/// checksum.
const OVERHEAD: usize = 1 + 16 + 2 * (2 + 8) + 8 + 4;

/// Appends the frame of an envelope, without a length in front.
pub fn encode_envelope(envelope: &Envelope, out: &mut BytesMut) {
    let start = out.len();
    out.reserve(OVERHEAD + envelope.message.weight());

    out.put_u8(VERSION);
    out.put_u128(envelope.ensemble.raw());
    out.put_u16(envelope.from.raw());
    out.put_u64(envelope.from_incarnation.raw());
    out.put_u16(envelope.to.raw());
    out.put_u64(envelope.to_incarnation.raw());
    out.put_u64(envelope.config_slot.raw());
    put_message(out, &envelope.message);

    let crc = crc32fast::hash(&out[start..]);
    out.put_u32(crc);
}

pub fn decode_envelope(mut frame: Bytes) -> Result<Envelope, CodecError> {
    if frame.len() < OVERHEAD {
        return Err(CodecError::Short);
    }

    let crc = frame.split_off(frame.len() - 4);
    if crc32fast::hash(&frame).to_be_bytes() != crc[..] {
        return Err(CodecError::Checksum);
    }

    let mut reader = frame;
    reader.version()?;
    let envelope = Envelope {
        ensemble: EnsembleId::new(reader.try_get_u128()?),
        from: reader.server()?,
        from_incarnation: Incarnation::new(reader.try_get_u64()?),
        to: reader.server()?,
        to_incarnation: Incarnation::new(reader.try_get_u64()?),
        config_slot: reader.slot()?,
        message: take_message(&mut reader)?,
    };
    reader.end(envelope)
}

fn put_message(out: &mut BytesMut, message: &PaxosMessage) {
    match message {
        PaxosMessage::Canvass { ballot, chosen_upto } => put(out, 1, &[ballot.raw(), chosen_upto.raw()]),
        PaxosMessage::CanvassOk { ballot } => put(out, 2, &[ballot.raw()]),
        PaxosMessage::CanvassNo { ballot, promised, chosen_upto } => {
            put(out, 3, &[ballot.raw(), promised.raw(), chosen_upto.raw()]);
        }
        PaxosMessage::Prepare { ballot, from_slot, released } => {
            put(out, 4, &[ballot.raw(), from_slot.raw(), released.raw()]);
        }
        PaxosMessage::Promise(promise) => put_promise(out, promise),
        PaxosMessage::Accept { ballot, slot, value, chosen_upto } => {
            put(out, 6, &[ballot.raw(), slot.raw(), chosen_upto.raw()]);
            put_value(out, value);
        }
        PaxosMessage::Accepted { ballot, slots } => {
            put(out, 7, &[ballot.raw()]);
            put_list(out, slots.iter(), |out, range| {
                out.put_u64(range.first.raw());
                out.put_u64(range.last.raw());
            });
        }
        PaxosMessage::Reject { ballot, promised, lease_left, chosen_upto } => {
            put(out, 8, &[ballot.raw(), promised.raw(), micros(*lease_left), chosen_upto.raw()]);
        }
        PaxosMessage::Heartbeat(beat) => {
            let fields = [
                beat.ballot.raw(),
                beat.chosen_upto.raw(),
                beat.round,
                beat.last_proposed.raw(),
                beat.touches,
                beat.clock.as_micros(),
                beat.verdict.slot.raw(),
                beat.verdict.value,
            ];
            put(out, 9, &fields);
            out.put_u8(beat.released.into());
        }
        PaxosMessage::HeartbeatAck(ack) => {
            let fields = [
                ack.ballot.raw(),
                ack.round,
                ack.applied_upto.raw(),
                ack.known_upto.raw(),
                ack.touches,
                ack.clock.as_micros(),
                ack.digest.slot.raw(),
                ack.digest.value,
            ];
            put(out, 10, &fields);
            put_bytes(out, &ack.payload);
        }
        PaxosMessage::FetchChosen { from } => put(out, 11, &[from.raw()]),
        PaxosMessage::Chosen { first, values, chosen_upto } => {
            put(out, 12, &[first.raw(), chosen_upto.raw()]);
            put_list(out, values.iter(), put_value);
        }
        PaxosMessage::SnapOffer { slot, bytes } => put(out, 13, &[slot.raw(), *bytes]),
        PaxosMessage::SnapFetch { slot, offset } => put(out, 14, &[slot.raw(), *offset]),
        PaxosMessage::SnapChunk { slot, offset, total, bytes } => {
            put(out, 15, &[slot.raw(), *offset, *total]);
            put_bytes(out, bytes);
        }
        PaxosMessage::Forward { entries } => {
            out.put_u8(16);
            put_list(out, entries.iter(), |out, entry| put_bytes(out, entry));
        }
        PaxosMessage::ReadIndex { id } => put(out, 17, &[*id]),
        PaxosMessage::ReadIndexOk { id, slot } => put(out, 18, &[*id, slot.raw()]),
        PaxosMessage::ReadIndexNo { id } => put(out, 19, &[*id]),
        PaxosMessage::TransferNow { ballot } => put(out, 20, &[ballot.raw()]),
    }
}

/// Appends a kind and its 8-byte fields.
fn put(out: &mut BytesMut, kind: u8, fields: &[u64]) {
    out.put_u8(kind);
    for field in fields {
        out.put_u64(*field);
    }
}

fn put_promise(out: &mut BytesMut, promise: &Promise) {
    let Promise { ballot, from_slot, chosen_upto, items, certain_below, response_id, part, parts } = promise;
    put(out, 5, &[ballot.raw(), from_slot.raw(), chosen_upto.raw(), certain_below.raw(), *response_id]);
    out.put_u32(*part);
    out.put_u32(*parts);
    put_list(out, items.iter(), |out, (slot, report)| {
        out.put_u64(slot.raw());
        match report {
            SlotReport::Accepted { ballot, value } => {
                out.put_u8(1);
                out.put_u64(ballot.raw());
                put_value(out, value);
            }
            SlotReport::Chosen { value } => {
                out.put_u8(2);
                put_value(out, value);
            }
        }
    });
}

fn take_message(reader: &mut Bytes) -> Result<PaxosMessage, CodecError> {
    Ok(match reader.try_get_u8()? {
        1 => PaxosMessage::Canvass { ballot: reader.ballot()?, chosen_upto: reader.slot()? },
        2 => PaxosMessage::CanvassOk { ballot: reader.ballot()? },
        3 => PaxosMessage::CanvassNo {
            ballot: reader.ballot()?,
            promised: reader.ballot()?,
            chosen_upto: reader.slot()?,
        },
        4 => PaxosMessage::Prepare {
            ballot: reader.ballot()?,
            from_slot: reader.slot()?,
            released: reader.ballot()?,
        },
        5 => PaxosMessage::Promise(take_promise(reader)?),
        6 => {
            let ballot = reader.ballot()?;
            let slot = reader.slot()?;
            let chosen_upto = reader.slot()?;
            PaxosMessage::Accept { ballot, slot, value: take_value(reader)?, chosen_upto }
        }
        7 => PaxosMessage::Accepted {
            ballot: reader.ballot()?,
            slots: reader
                .list(usize::MAX, |reader| Ok(SlotRange { first: reader.slot()?, last: reader.slot()? }))?,
        },
        8 => PaxosMessage::Reject {
            ballot: reader.ballot()?,
            promised: reader.ballot()?,
            lease_left: Duration::from_micros(reader.try_get_u64()?),
            chosen_upto: reader.slot()?,
        },
        9 => PaxosMessage::Heartbeat(Heartbeat {
            ballot: reader.ballot()?,
            chosen_upto: reader.slot()?,
            round: reader.try_get_u64()?,
            last_proposed: reader.slot()?,
            touches: reader.try_get_u64()?,
            clock: MonotonicTime::from_micros(reader.try_get_u64()?),
            verdict: take_digest(reader)?,
            released: reader.flag()?,
        }),
        10 => PaxosMessage::HeartbeatAck(HeartbeatAck {
            ballot: reader.ballot()?,
            round: reader.try_get_u64()?,
            applied_upto: reader.slot()?,
            known_upto: reader.slot()?,
            touches: reader.try_get_u64()?,
            clock: MonotonicTime::from_micros(reader.try_get_u64()?),
            digest: take_digest(reader)?,
            payload: reader.try_get_prefixed()?,
        }),
        11 => PaxosMessage::FetchChosen { from: reader.slot()? },
        12 => {
            let first = reader.slot()?;
            let chosen_upto = reader.slot()?;
            PaxosMessage::Chosen { first, values: reader.list(usize::MAX, take_value)?, chosen_upto }
        }
        13 => PaxosMessage::SnapOffer { slot: reader.slot()?, bytes: reader.try_get_u64()? },
        14 => PaxosMessage::SnapFetch { slot: reader.slot()?, offset: reader.try_get_u64()? },
        15 => PaxosMessage::SnapChunk {
            slot: reader.slot()?,
            offset: reader.try_get_u64()?,
            total: reader.try_get_u64()?,
            bytes: reader.try_get_prefixed()?,
        },
        16 => PaxosMessage::Forward { entries: take_entries(reader)? },
        17 => PaxosMessage::ReadIndex { id: reader.try_get_u64()? },
        18 => PaxosMessage::ReadIndexOk { id: reader.try_get_u64()?, slot: reader.slot()? },
        19 => PaxosMessage::ReadIndexNo { id: reader.try_get_u64()? },
        20 => PaxosMessage::TransferNow { ballot: reader.ballot()? },
        _ => return Err(CodecError::Range("the kind of a message")),
    })
}

fn take_digest(reader: &mut Bytes) -> Result<StateDigest, CodecError> {
    Ok(StateDigest { slot: reader.slot()?, value: reader.try_get_u64()? })
}

fn take_promise(reader: &mut Bytes) -> Result<Promise, CodecError> {
    Ok(Promise {
        ballot: reader.ballot()?,
        from_slot: reader.slot()?,
        chosen_upto: reader.slot()?,
        certain_below: reader.slot()?,
        response_id: reader.try_get_u64()?,
        part: reader.try_get_u32()?,
        parts: reader.try_get_u32()?,
        items: reader.list(usize::MAX, |reader| {
            let slot = reader.slot()?;
            let report = match reader.try_get_u8()? {
                1 => SlotReport::Accepted { ballot: reader.ballot()?, value: take_value(reader)? },
                2 => SlotReport::Chosen { value: take_value(reader)? },
                _ => return Err(CodecError::Range("the kind of a report")),
            };
            Ok((slot, report))
        })?,
    })
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::super::ballot::{ServerId, Slot};
    use super::super::strategies::{ballot, bytes, slot, value};
    use super::*;
    use proptest::prelude::*;

    fn moment() -> impl Strategy<Value = MonotonicTime> {
        any::<u64>().prop_map(MonotonicTime::from_micros)
    }

    fn report() -> impl Strategy<Value = SlotReport> {
        prop_oneof![
            (ballot(), value()).prop_map(|(ballot, value)| SlotReport::Accepted { ballot, value }),
            value().prop_map(|value| SlotReport::Chosen { value }),
        ]
    }

    fn promise() -> impl Strategy<Value = PaxosMessage> {
        let items = prop::collection::vec((slot(), report()), 0..4);
        (ballot(), slot(), slot(), items, slot(), any::<(u64, u32, u32)>()).prop_map(
            |(ballot, from_slot, chosen_upto, items, certain_below, (response_id, part, parts))| {
                PaxosMessage::Promise(Promise {
                    ballot,
                    from_slot,
                    chosen_upto,
                    items,
                    certain_below,
                    response_id,
                    part,
                    parts,
                })
            },
        )
    }

    fn digest() -> impl Strategy<Value = StateDigest> {
        (slot(), any::<u64>()).prop_map(|(slot, value)| StateDigest { slot, value })
    }

    fn heartbeat() -> impl Strategy<Value = PaxosMessage> {
        (ballot(), slot(), any::<(u64, u64, bool)>(), slot(), moment(), digest()).prop_map(
            |(ballot, chosen_upto, (round, touches, released), last_proposed, clock, verdict)| {
                PaxosMessage::Heartbeat(Heartbeat {
                    ballot,
                    chosen_upto,
                    round,
                    last_proposed,
                    touches,
                    released,
                    clock,
                    verdict,
                })
            },
        )
    }

    fn acknowledgement() -> impl Strategy<Value = PaxosMessage> {
        (ballot(), any::<(u64, u64)>(), (slot(), slot()), bytes(), moment(), digest()).prop_map(
            |(ballot, (round, touches), (applied_upto, known_upto), payload, clock, digest)| {
                let ack =
                    HeartbeatAck { ballot, round, applied_upto, known_upto, touches, payload, clock, digest };
                PaxosMessage::HeartbeatAck(ack)
            },
        )
    }

    fn values() -> impl Strategy<Value = Vec<super::super::SlotValue>> {
        prop::collection::vec(value(), 0..4)
    }

    fn message() -> impl Strategy<Value = PaxosMessage> {
        let range = (slot(), slot()).prop_map(|(first, last)| SlotRange { first, last });
        let lease = any::<u32>().prop_map(|micros| Duration::from_micros(micros.into()));
        prop_oneof![
            (ballot(), slot())
                .prop_map(|(ballot, chosen_upto)| PaxosMessage::Canvass { ballot, chosen_upto }),
            ballot().prop_map(|ballot| PaxosMessage::CanvassOk { ballot }),
            (ballot(), ballot(), slot()).prop_map(|(ballot, promised, chosen_upto)| {
                PaxosMessage::CanvassNo { ballot, promised, chosen_upto }
            }),
            (ballot(), slot(), ballot()).prop_map(|(ballot, from_slot, released)| PaxosMessage::Prepare {
                ballot,
                from_slot,
                released
            }),
            promise(),
            (ballot(), slot(), value(), slot()).prop_map(|(ballot, slot, value, chosen_upto)| {
                PaxosMessage::Accept { ballot, slot, value, chosen_upto }
            }),
            (ballot(), prop::collection::vec(range, 0..4))
                .prop_map(|(ballot, slots)| PaxosMessage::Accepted { ballot, slots }),
            (ballot(), ballot(), lease, slot()).prop_map(|(ballot, promised, lease_left, chosen_upto)| {
                PaxosMessage::Reject { ballot, promised, lease_left, chosen_upto }
            }),
            heartbeat(),
            acknowledgement(),
            slot().prop_map(|from| PaxosMessage::FetchChosen { from }),
            (slot(), values(), slot()).prop_map(|(first, values, chosen_upto)| PaxosMessage::Chosen {
                first,
                values,
                chosen_upto
            }),
            (slot(), any::<u64>()).prop_map(|(slot, bytes)| PaxosMessage::SnapOffer { slot, bytes }),
            (slot(), any::<u64>()).prop_map(|(slot, offset)| PaxosMessage::SnapFetch { slot, offset }),
            (slot(), any::<(u64, u64)>(), bytes()).prop_map(|(slot, (offset, total), bytes)| {
                PaxosMessage::SnapChunk { slot, offset, total, bytes }
            }),
            prop::collection::vec(bytes(), 0..4).prop_map(|entries| PaxosMessage::Forward { entries }),
            any::<u64>().prop_map(|id| PaxosMessage::ReadIndex { id }),
            (any::<u64>(), slot()).prop_map(|(id, slot)| PaxosMessage::ReadIndexOk { id, slot }),
            any::<u64>().prop_map(|id| PaxosMessage::ReadIndexNo { id }),
            ballot().prop_map(|ballot| PaxosMessage::TransferNow { ballot }),
        ]
    }

    fn envelope() -> impl Strategy<Value = Envelope> {
        (any::<(u128, u16, u64, u16, u64, u64)>(), message()).prop_map(|(fields, message)| {
            let (ensemble, from, from_incarnation, to, to_incarnation, config_slot) = fields;
            Envelope {
                ensemble: EnsembleId::new(ensemble),
                from: ServerId::new(from),
                from_incarnation: Incarnation::new(from_incarnation),
                to: ServerId::new(to),
                to_incarnation: Incarnation::new(to_incarnation),
                config_slot: Slot::new(config_slot),
                message,
            }
        })
    }

    proptest! {
        #[test]
        fn envelopes_read_back(envelope in envelope()) {
            let mut out = BytesMut::new();
            encode_envelope(&envelope, &mut out);
            prop_assert_eq!(decode_envelope(out.freeze()), Ok(envelope));
        }

        #[test]
        fn one_changed_bit_is_noticed(envelope in envelope(), at in any::<prop::sample::Index>(), bit in 0..8u8) {
            let mut out = BytesMut::new();
            encode_envelope(&envelope, &mut out);
            let at = at.index(out.len());
            out[at] ^= 1 << bit;
            prop_assert_eq!(decode_envelope(out.freeze()), Err(CodecError::Checksum));
        }

        #[test]
        fn any_body_is_read_without_harm(kind in 0..30u8, body in prop::collection::vec(any::<u8>(), 0..120)) {
            let mut frame = BytesMut::new();
            frame.put_u8(VERSION);
            frame.put_bytes(0, OVERHEAD - 5);
            frame.put_u8(kind);
            frame.put_slice(&body);
            let crc = crc32fast::hash(&frame);
            frame.put_u32(crc);
            let _ = decode_envelope(frame.freeze());
        }
    }
}
