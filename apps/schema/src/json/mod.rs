//! JSON Schema.

use crate::error::{DecodeError, EncodeError, Incompatibility, ParseError, TooComplex};
use crate::options::{Policy, Referenced, Strictness};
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
        Err(ParseError::Invalid("JSON Schema is not supported".into()))
    }

    pub fn text(&self) -> &str {
        match *self {}
    }

    pub fn normalized(&self) -> String {
        match *self {}
    }

    pub fn incompatibilities(
        &self,
        _writer: &Self,
        _policy: Policy,
    ) -> Result<Vec<Incompatibility>, TooComplex> {
        match *self {}
    }

    pub fn record_name(&self) -> Option<String> {
        match *self {}
    }

    pub fn decode<'a>(&'a self, _bytes: &'a [u8]) -> Result<Value<'a>, DecodeError> {
        match *self {}
    }

    pub fn validate(&self, _bytes: &[u8]) -> Result<(), DecodeError> {
        match *self {}
    }

    pub fn encode(&self, _json: &str) -> Result<Vec<u8>, EncodeError> {
        match *self {}
    }

    pub fn shape(&self) -> Shape {
        match *self {}
    }
}
