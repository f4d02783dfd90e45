//! WriteTxnMarkers version 2 (KIP-1228), which adds one byte to each marker: its transaction version.
//!
//! The message structs know only version 1. In memory the byte is a tagged field of the marker, and `codec` moves it to
//! and from its place on the wire. The response is the same in both versions.

use bytes::Bytes;

use super::guard::peek_varint;
use super::messages::write_txn_markers_request::WritableTxnMarker;

/// The tag of the field in memory. Kafka assigns tags from 0.
const TAG: u8 = 127;

/// The transaction version of a marker; 0 if it has none.
pub fn transaction_version(marker: &WritableTxnMarker) -> i8 {
    let field = marker.unknown_tagged_fields.get(&TAG.into());
    field.and_then(|bytes| bytes.first()).map_or(0, |byte| *byte as i8)
}

/// Sets the transaction version of a marker.
pub fn set_transaction_version(marker: &mut WritableTxnMarker, version: i8) {
    marker.unknown_tagged_fields.insert(TAG.into(), Bytes::copy_from_slice(&version.to_be_bytes()));
}

/// Converts a request's body from version 2 to 1; `None` if it is cut short.
pub(super) fn from_wire(body: &[u8]) -> Option<Bytes> {
    convert(body, |rest, out| {
        out.extend_from_slice(&[1, TAG, 1, *rest.split_off_first()?]);
        take_tags(rest).map(drop)
    })
}

/// Converts a request's body from version 1 to 2.
pub(super) fn to_wire(body: &[u8]) -> Option<Bytes> {
    convert(body, |rest, out| take_tags(rest).map(|version| out.extend_from_slice(&[version, 0])))
}

/// Copies a body. `convert_end` converts what follows each marker's coordinator epoch.
fn convert(body: &[u8], convert_end: fn(&mut &[u8], &mut Vec<u8>) -> Option<()>) -> Option<Bytes> {
    let (mut rest, mut uncopied, mut out) = (body, body, Vec::with_capacity(body.len()));
    for _ in 0..take_length(&mut rest)? {
        // Producer id, epoch and result.
        rest.split_off(..11)?;
        for _ in 0..take_length(&mut rest)? {
            let name = take_length(&mut rest)?;
            rest.split_off(..name)?;
            let partitions = take_length(&mut rest)?;
            rest.split_off(..partitions.checked_mul(4)?)?;
            take_tags(&mut rest)?;
        }
        rest.split_off(..4)?;
        out.extend_from_slice(&uncopied[..uncopied.len() - rest.len()]);
        convert_end(&mut rest, &mut out)?;
        uncopied = rest;
    }
    out.extend_from_slice(uncopied);
    Some(out.into())
}

/// Skips tagged fields, and returns the transaction version among them or 0.
fn take_tags(rest: &mut &[u8]) -> Option<u8> {
    let mut version = 0;
    for _ in 0..take_varint(rest)? {
        let (tag, len) = (take_varint(rest)?, take_varint(rest)?);
        match rest.split_off(..len)? {
            [byte] if tag == usize::from(TAG) => version = *byte,
            _ => {}
        }
    }
    Some(version)
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    take_varint(rest)?.checked_sub(1)
}

fn take_varint(rest: &mut &[u8]) -> Option<usize> {
    let (value, len) = peek_varint(rest).ok()?;
    rest.split_off(..len).map(|_| value as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::messages::WriteTxnMarkersRequest;
    use crate::kafka::{decode_request, encode_request};

    #[test]
    fn version_2_is_read_and_written_and_refused_when_cut() {
        let header = [0, 27, 0, 2, 0, 0, 0, 9, 255, 255, 0];
        let marker =
            |version| [0, 0, 0, 0, 0, 0, 0, 7, 0, 3, 1, 2, 2, b't', 2, 0, 0, 0, 5, 0, 0, 0, 0, 4, version, 0];
        let frame = Bytes::from([&header[..], &[3], &marker(2), &marker(1), &[0]].concat());
        let decode = |frame| decode_request(frame)?.decode::<WriteTxnMarkersRequest>();
        let request = decode(frame.clone()).unwrap();
        assert_eq!(request.markers.iter().map(transaction_version).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(request.markers[1].coordinator_epoch, 4);
        assert_eq!(encode_request(2, 9, None, &request).unwrap()[4..], frame);
        assert!((0..frame.len()).all(|len| decode(frame.slice(..len)).is_err()));
    }
}
