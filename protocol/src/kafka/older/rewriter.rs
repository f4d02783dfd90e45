//! Copies a message from one version into another, field by field.

use bytes::{BufMut, BytesMut};

use crate::coding::put_varint;
use crate::kafka::codec::begin_response;
use crate::kafka::cursor::{Cursor, Malformed};
use crate::kafka::{Request, RequestHeader};

/// A step of a translation.
#[derive(Debug)]
pub(super) enum Field {
    /// Copies so many bytes of numbers.
    Fixed(usize),
    /// Copies a string, which may be null.
    Text,
    /// Copies an array, which may be null, with these steps for each element.
    List(&'static [Field]),
    /// Ends a struct, which has tagged fields in a flexible version.
    Tags,
    /// Copies all that is left.
    Rest,
    /// Writes fields that the source lacks.
    Insert(&'static [u8]),
    /// Reads a field that the target lacks.
    Omit(&'static Field),
    /// Translates fields whose meaning has changed.
    With(fn(&mut Rewriter<'_>) -> Result<(), Malformed>),
}

pub(super) struct Rewriter<'a> {
    pub source: Cursor<'a>,
    pub out: BytesMut,
    /// Whether `out` has compact lengths and tagged fields.
    is_flexible: bool,
}

impl<'a> Rewriter<'a> {
    /// From the body of an older request to that of the upgraded one. No older version is flexible.
    pub fn of_request(request: &'a Request) -> Self {
        let api = request.header.api;
        Self {
            source: Cursor::new(&request.body, false),
            out: BytesMut::with_capacity(request.body.len()),
            is_flexible: api.is_flexible(api.versions.min),
        }
    }

    /// From the frame of the upgraded response to that of the older one, both after their headers.
    pub fn of_response(older: &RequestHeader, frame: &'a [u8]) -> Result<Self, Malformed> {
        let mut source = Cursor::unlimited(frame, older.api.is_flexible(older.api.versions.min));
        let _length_and_correlation_id: [u8; 8] = source.array()?;
        source.skip_tagged_fields()?;
        Ok(Self { source, out: begin_response(older), is_flexible: false })
    }

    pub fn fields(&mut self, fields: &[Field]) -> Result<(), Malformed> {
        fields.iter().try_for_each(|field| self.field(field))
    }

    fn field(&mut self, field: &Field) -> Result<(), Malformed> {
        match field {
            Field::Fixed(len) => self.out.put_slice(self.source.take(*len)?),
            Field::Text => _ = self.text()?,
            Field::List(element) => {
                let count = self.source.nullable_count()?;
                self.put_length(count, size_of::<i32>());
                for _ in 0..count.unwrap_or(0) {
                    self.fields(element)?;
                }
            }
            Field::Tags => {
                self.source.skip_tagged_fields()?;
                if self.is_flexible {
                    self.out.put_u8(0);
                }
            }
            Field::Rest => self.out.put_slice(std::mem::take(&mut self.source.rest)),
            Field::Insert(bytes) => self.out.put_slice(bytes),
            Field::Omit(field) => {
                let len = self.out.len();
                self.field(field)?;
                self.out.truncate(len);
            }
            Field::With(translate) => translate(self)?,
        }
        Ok(())
    }

    /// Copies a string, and returns it. Null counts as empty.
    pub fn text(&mut self) -> Result<&'a [u8], Malformed> {
        let text = self.source.string_bytes()?;
        self.put_length(text.map(<[u8]>::len), size_of::<i16>());
        self.out.put_slice(text.unwrap_or_default());
        Ok(text.unwrap_or_default())
    }

    /// Copies the length of a required array, and returns it.
    pub fn count(&mut self) -> Result<usize, Malformed> {
        let count = self.source.count()?;
        self.put_length(Some(count), size_of::<i32>());
        Ok(count)
    }

    /// Writes an array's length, which is known only after `elements` has written them and returned it.
    pub fn counted(
        &mut self,
        elements: impl FnOnce(&mut Self) -> Result<usize, Malformed>,
    ) -> Result<(), Malformed> {
        debug_assert!(!self.is_flexible, "a compact length has no fixed size");
        let at = self.out.len();
        self.out.put_i32(0);

        let count = i32::try_from(elements(self)?).map_err(|_| Malformed::TooManyElements)?;
        self.out[at..at + size_of::<i32>()].copy_from_slice(&count.to_be_bytes());
        Ok(())
    }

    /// A length that isn't compact takes `width` bytes.
    fn put_length(&mut self, length: Option<usize>, width: usize) {
        if self.is_flexible {
            put_varint(length.map_or(0, |length| length as u64 + 1), |byte| self.out.put_u8(byte));
        } else {
            self.out.put_int(length.map_or(-1, |length| length as i64), width);
        }
    }
}
