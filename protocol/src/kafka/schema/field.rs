//! The wire encoding of each field type, in classic and in flexible versions (KIP-482).

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use anyhow::{Context, Result, ensure};
use bytes::{BufMut, Bytes};
use kafka_protocol::messages::{BrokerId, GroupId, ProducerId, TopicName, TransactionalId};
use kafka_protocol::protocol::buf::ByteBuf;
use kafka_protocol::protocol::{StrBytes, VersionRange};
use uuid::Uuid;

use crate::coding::{BufExt, put_varint};

/// An optional part of a field's declaration.
macro_rules! or_default {
    () => {
        Default::default()
    };
    ($value:expr) => {
        $value
    };
}

/// Lets fields of these struct types be null: a byte of -1 or 1 comes first.
macro_rules! nullable_structs {
    ($($name:ident),+) => {$(
        impl super::field::Field for Option<$name> {
            fn write(
                &self,
                out: &mut impl super::field::Output,
                format: super::field::Format,
            ) -> anyhow::Result<()> {
                out.append(&[if self.is_some() { 1 } else { 0xff }]);
                self.as_ref().map_or(Ok(()), |value| super::field::Field::write(value, out, format))
            }

            fn read(
                input: &mut impl kafka_protocol::protocol::buf::ByteBuf,
                format: super::field::Format,
            ) -> anyhow::Result<Self> {
                (input.try_get_i8()? >= 0).then(|| super::field::Field::read(input, format)).transpose()
            }
        }
    )+};
}

pub(super) use {nullable_structs, or_default};

/// The version in which a message is read or written.
#[derive(Clone, Copy)]
pub(super) struct Format {
    pub version: i16,
    is_flexible: bool,
}

impl Format {
    pub(super) fn new(version: i16, valid: VersionRange, flexible_from: i16) -> Result<Self> {
        ensure!(
            (valid.min..=valid.max).contains(&version),
            "specified version not supported by this message type"
        );
        Ok(Self { version, is_flexible: version >= flexible_from })
    }

    /// Whether this version has a field under the tag `at`; `None` stands for the untagged fields.
    pub(super) fn has(self, versions: &impl RangeBounds<i16>, tag: Option<i32>, at: Option<i32>) -> bool {
        tag == at && versions.contains(&self.version)
    }

    pub(super) fn read_tag_count(self, input: &mut impl ByteBuf) -> Result<u32> {
        if self.is_flexible { Ok(input.try_get_message_varint()?) } else { Ok(0) }
    }

    /// Reads a tag and the size of its value.
    pub(super) fn read_tag(input: &mut impl ByteBuf) -> Result<(i32, usize)> {
        Ok((input.try_get_message_varint()?.cast_signed(), input.try_get_message_varint()? as usize))
    }
}

/// Where a message is written: a buffer, or a [`Size`].
pub(super) trait Output {
    fn append(&mut self, bytes: &[u8]);
}

impl<B: BufMut> Output for B {
    fn append(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }
}

/// Counts bytes without copying them.
pub(super) struct Size(pub usize);

impl Output for Size {
    fn append(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }
}

/// Writes a struct's fields in order, and its tagged fields after them.
pub(super) struct StructWriter<'a, B> {
    pub out: &'a mut B,
    pub format: Format,
    pub tagged: BTreeMap<i32, Bytes>,
}

impl<B: Output> StructWriter<'_, B> {
    pub(super) fn field(&mut self, value: &impl Field, tag: Option<i32>, is_default: bool) -> Result<()> {
        let Some(tag) = tag else { return value.write(self.out, self.format) };
        if !is_default {
            let mut bytes = Vec::new();
            value.write(&mut bytes, self.format)?;
            self.tagged.insert(tag, bytes.into());
        }
        Ok(())
    }

    pub(super) fn omit(&self, name: &str, is_default: bool, is_ignorable: bool) -> Result<()> {
        ensure!(is_default || is_ignorable, "{name} is set, but version {} lacks it", self.format.version);
        Ok(())
    }

    pub(super) fn finish(self) -> Result<()> {
        if self.format.is_flexible {
            write_varint(self.out, self.tagged.len().try_into()?);
            for (tag, value) in self.tagged {
                write_varint(self.out, tag.try_into()?);
                write_varint(self.out, value.len().try_into()?);
                self.out.append(&value);
            }
        }
        Ok(())
    }
}

fn write_varint(out: &mut impl Output, value: u32) {
    put_varint(value.into(), |byte| out.append(&[byte]));
}

/// A type that a field can have.
pub(super) trait Field: Sized {
    fn write(&self, out: &mut impl Output, format: Format) -> Result<()>;
    fn read(input: &mut impl ByteBuf, format: Format) -> Result<Self>;
}

/// Each row is `Type: |value, out| write, |input| read;`.
macro_rules! scalars {
    ($($type:ty: |$value:ident, $out:ident| $write:expr, |$input:ident| $read:expr;)+) => {$(
        impl Field for $type {
            fn write(&self, $out: &mut impl Output, _: Format) -> Result<()> {
                let $value = *self;
                $write;
                Ok(())
            }

            fn read($input: &mut impl ByteBuf, _: Format) -> Result<Self> {
                Ok($read)
            }
        }
    )+};
}

scalars! {
    bool: |value, out| out.append(&[value.into()]), |input| input.try_get_u8()? != 0;
    i8: |value, out| out.append(&value.to_be_bytes()), |input| input.try_get_i8()?;
    i16: |value, out| out.append(&value.to_be_bytes()), |input| input.try_get_i16()?;
    u16: |value, out| out.append(&value.to_be_bytes()), |input| input.try_get_u16()?;
    i32: |value, out| out.append(&value.to_be_bytes()), |input| input.try_get_i32()?;
    i64: |value, out| out.append(&value.to_be_bytes()), |input| input.try_get_i64()?;
    BrokerId: |id, out| out.append(&id.0.to_be_bytes()), |input| Self(input.try_get_i32()?);
    ProducerId: |id, out| out.append(&id.0.to_be_bytes()), |input| Self(input.try_get_i64()?);
    Uuid: |id, out| out.append(id.as_bytes()), |input| Self::from_u128(input.try_get_u128()?);
}

/// A type that follows its length on the wire, and so can be null.
pub(super) trait Sequence: Sized {
    /// In classic versions, the length of a string has two bytes, and any other has four.
    const IS_STRING: bool = false;

    fn length(&self) -> usize;
    fn write_content(&self, out: &mut impl Output, format: Format) -> Result<()>;
    fn read_content(input: &mut impl ByteBuf, length: usize, format: Format) -> Result<Self>;
}

fn write_nullable<T: Sequence>(value: Option<&T>, out: &mut impl Output, format: Format) -> Result<()> {
    let length = value.map_or(Ok(-1), |value| i32::try_from(value.length()))?;
    if format.is_flexible {
        write_varint(out, length.cast_unsigned().wrapping_add(1));
    } else if T::IS_STRING {
        out.append(&i16::try_from(length)?.to_be_bytes());
    } else {
        out.append(&length.to_be_bytes());
    }

    value.map_or(Ok(()), |value| value.write_content(out, format))
}

impl<T: Sequence> Field for Option<T> {
    fn write(&self, out: &mut impl Output, format: Format) -> Result<()> {
        write_nullable(self.as_ref(), out, format)
    }

    fn read(input: &mut impl ByteBuf, format: Format) -> Result<Self> {
        let length = if format.is_flexible {
            i64::from(input.try_get_message_varint()?) - 1
        } else if T::IS_STRING {
            input.try_get_i16()?.into()
        } else {
            input.try_get_i32()?.into()
        };
        if length == -1 { Ok(None) } else { T::read_content(input, length.try_into()?, format).map(Some) }
    }
}

impl<T: Sequence> Field for T {
    fn write(&self, out: &mut impl Output, format: Format) -> Result<()> {
        write_nullable(Some(self), out, format)
    }

    fn read(input: &mut impl ByteBuf, format: Format) -> Result<Self> {
        Option::read(input, format)?.context("null in a field that is not nullable")
    }
}

impl<T: Field> Sequence for Vec<T> {
    fn length(&self) -> usize {
        self.len()
    }

    fn write_content(&self, out: &mut impl Output, format: Format) -> Result<()> {
        self.iter().try_for_each(|element| element.write(out, format))
    }

    /// The length is untrusted, so nothing is reserved for it.
    fn read_content(input: &mut impl ByteBuf, length: usize, format: Format) -> Result<Self> {
        ensure!(length <= input.remaining(), "an array has more elements than bytes");
        (0..length).map(|_| T::read(input, format)).collect()
    }
}

/// Each row is `Type: is_string, |bytes| conversion;`.
macro_rules! byte_strings {
    ($($type:ty: $is_string:literal, |$bytes:ident| $convert:expr;)+) => {$(
        impl Sequence for $type {
            const IS_STRING: bool = $is_string;

            fn length(&self) -> usize {
                self.len()
            }

            fn write_content(&self, out: &mut impl Output, _: Format) -> Result<()> {
                out.append(AsRef::<[u8]>::as_ref(&self[..]));
                Ok(())
            }

            fn read_content(input: &mut impl ByteBuf, length: usize, _: Format) -> Result<Self> {
                let $bytes = input.try_get_bytes(length)?;
                Ok($convert)
            }
        }
    )+};
}

byte_strings! {
    Bytes: false, |bytes| bytes;
    StrBytes: true, |bytes| Self::from_utf8(bytes)?;
    GroupId: true, |bytes| Self(bytes.try_into()?);
    TopicName: true, |bytes| Self(bytes.try_into()?);
    TransactionalId: true, |bytes| Self(bytes.try_into()?);
}
