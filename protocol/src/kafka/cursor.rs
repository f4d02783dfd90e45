//! Reads the fields of a request in place. Nothing is reserved for a length, so none has to be trusted.

use crate::coding::BufExt;

/// Why a field can't be read.
pub(super) type Malformed = &'static str;

const TRUNCATED: Malformed = "it ends within a field";
pub(super) const NULL: Malformed = "a required field is null";

pub(super) struct Cursor<'a> {
    pub rest: &'a [u8],
    /// Whether lengths are compact, and structs end with tagged fields.
    pub is_flexible: bool,
}

impl<'a> Cursor<'a> {
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(TRUNCATED)?;
        self.rest = rest;
        Ok(*array)
    }

    #[inline]
    fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        self.rest.split_off(..len).ok_or(TRUNCATED)
    }

    fn varint(&mut self) -> Result<usize, Malformed> {
        self.rest.try_get_message_varint().map(|value| value as usize).map_err(|_| TRUNCATED)
    }

    /// The length of an array or of bytes; `None` for null.
    #[inline]
    pub fn length(&mut self) -> Result<Option<usize>, Malformed> {
        if self.is_flexible {
            Ok(self.varint()?.checked_sub(1))
        } else {
            nullable(i32::from_be_bytes(self.array()?))
        }
    }

    #[inline]
    pub fn bytes(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        self.length()?.map(|len| self.take(len)).transpose()
    }

    /// A string's bytes, which may not be UTF-8.
    #[inline]
    pub fn string_bytes(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        let len = if self.is_flexible {
            self.length()?
        } else {
            nullable(i16::from_be_bytes(self.array()?).into())?
        };
        if len > Some(i16::MAX as usize) {
            return Err("a string is longer than 32,767 bytes");
        }
        len.map(|len| self.take(len)).transpose()
    }

    #[inline]
    pub fn string(&mut self) -> Result<Option<&'a str>, Malformed> {
        self.string_bytes()?.map(str::from_utf8).transpose().map_err(|_| "a string is not UTF-8")
    }

    #[inline]
    pub fn skip_tagged_fields(&mut self) -> Result<(), Malformed> {
        for _ in 0..if self.is_flexible { self.varint()? } else { 0 } {
            let (_tag, len) = (self.varint()?, self.varint()?);
            self.take(len)?;
        }
        Ok(())
    }
}

#[inline]
fn nullable(length: i32) -> Result<Option<usize>, Malformed> {
    if length == -1 {
        Ok(None)
    } else {
        usize::try_from(length).map(Some).map_err(|_| "a length is negative")
    }
}
