//! Varints, and the reads that [`Buf`]'s `try_get_*` methods lack. Every decoder's cursor is a `Buf`.

use bytes::{Buf, Bytes, TryGetError};

/// The most bytes in a varint of 32 bits.
pub const VARINT_BYTES: usize = 5;
/// The most bytes in a varint of 64 bits.
pub const VARLONG_BYTES: usize = 10;

/// After a failed read the position is unspecified.
pub trait BufExt: Buf + Sized {
    /// Reads the next `N` bytes.
    fn try_get_array<const N: usize>(&mut self) -> Result<[u8; N], TryGetError> {
        let mut array = [0; N];
        self.try_copy_to_slice(&mut array)?;
        Ok(array)
    }

    /// A `u32` length and so many bytes, which a [`Bytes`] shares and a slice copies.
    fn try_get_prefixed(&mut self) -> Result<Bytes, TryGetError> {
        let requested = self.try_get_u32()? as usize;
        let available = self.remaining();
        if requested > available {
            return Err(TryGetError { requested, available });
        }
        Ok(self.copy_to_bytes(requested))
    }

    /// An unsigned varint; `None` if it is truncated or has more than `BYTES` bytes.
    #[inline]
    fn try_get_varint<const BYTES: usize>(&mut self) -> Option<u64> {
        get_varint::<BYTES>(self).ok().and_then(|(value, has_ended)| has_ended.then_some(value))
    }

    /// An unsigned varint in a Kafka message, which ends with its fifth byte whatever that is.
    #[inline]
    fn try_get_message_varint(&mut self) -> Result<u32, TryGetError> {
        get_varint::<VARINT_BYTES>(self).map(|(value, _)| value as u32)
    }
}

impl<B: Buf> BufExt for B {}

/// Reads byte by byte, which is how the guard of Kafka's messages sees lengths.
#[inline]
fn get_varint<const BYTES: usize>(input: &mut impl Buf) -> Result<(u64, bool), TryGetError> {
    let mut value = 0;
    for index in 0..BYTES {
        let byte = input.try_get_u8()?;
        value |= u64::from(byte & 0x7f) << (index * 7);
        if byte < 0x80 {
            return Ok((value, true));
        }
    }
    Ok((value, false))
}

/// Passes the bytes of an unsigned varint to `put`.
#[inline]
pub fn put_varint(mut value: u64, mut put: impl FnMut(u8)) {
    while value >= 0x80 {
        put(value as u8 | 0x80);
        value >>= 7;
    }
    put(value as u8);
}
