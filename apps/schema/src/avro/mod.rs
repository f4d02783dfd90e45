//! Avro.

use crate::error::{DecodeError, EncodeError, Incompatibility, ParseError, TooComplex};
use crate::options::{JsonEncoding, Referenced, Strictness};
use crate::shape::Shape;
use crate::value::Value;

#[derive(Debug)]
pub enum Schema {}

impl Schema {
    pub fn parse(
        _text: &str,
        _references: &[Referenced<'_>],
        _strictness: Strictness,
    ) -> Result<Self, ParseError> {
        Err(ParseError::Invalid("Avro is not supported".into()))
    }

    pub fn text(&self) -> &str {
        match *self {}
    }

    pub fn normalized(&self) -> String {
        match *self {}
    }

    pub fn incompatibilities(&self, _writer: &Self) -> Result<Vec<Incompatibility>, TooComplex> {
        match *self {}
    }

    pub fn record_name(&self) -> Option<String> {
        match *self {}
    }

    pub fn decode<'a>(&'a self, _bytes: &'a [u8]) -> Result<Value<'a>, DecodeError> {
        match *self {}
    }

    pub fn encode(&self, _json: &str, _encoding: JsonEncoding) -> Result<Vec<u8>, EncodeError> {
        match *self {}
    }

    pub fn shape(&self) -> Shape {
        match *self {}
    }
}
