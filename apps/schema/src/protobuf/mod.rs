//! Protobuf.

use crate::error::{DecodeError, EncodeError, Incompatibility, ParseError, TooComplex};
use crate::options::{Referenced, Strictness};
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
        Err(ParseError::Invalid("Protobuf is not supported".into()))
    }

    pub fn text(&self) -> &str {
        match *self {}
    }

    pub fn normalized(&self) -> String {
        match *self {}
    }

    pub fn is_equivalent(&self, _other: &Self) -> bool {
        match *self {}
    }

    pub fn descriptor(&self) -> String {
        match *self {}
    }

    pub fn incompatibilities(&self, _writer: &Self) -> Result<Vec<Incompatibility>, TooComplex> {
        match *self {}
    }

    pub fn record_name(&self, _indexes: &[u32]) -> Option<String> {
        match *self {}
    }

    pub fn message_indexes(&self, _name: &str) -> Option<Vec<u32>> {
        match *self {}
    }

    pub fn decode<'a>(&'a self, _indexes: &[u32], _bytes: &'a [u8]) -> Result<Value<'a>, DecodeError> {
        match *self {}
    }

    pub fn encode(&self, _indexes: &[u32], _json: &str) -> Result<Vec<u8>, EncodeError> {
        match *self {}
    }

    pub fn shape(&self, _indexes: &[u32]) -> Result<Shape, DecodeError> {
        match *self {}
    }
}
