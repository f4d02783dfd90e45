//! Avro, Protobuf and JSON Schema: parsing, compatibility, decoding and encoding. Pure.
//!
//! | module | job |
//! |---|---|
//! | `schema` | [`Schema`], the same interface for every format |
//! | `avro`, `protobuf`, `json` | one format each |
//! | `framing` | the id or GUID that names a record's schema |
//! | `identity` | the hashes by which two texts are one schema |
//! | `value`, `json_text`, `number` | decoded data, and its JSON |
//! | `shape` | the types of decoded data, for columns |
//! | `options`, `limits`, `error` | what the formats share |

mod avro;
mod error;
mod framing;
mod identity;
mod json;
mod json_text;
pub mod limits;
mod number;
mod options;
mod protobuf;
mod schema;
mod shape;
mod value;

pub use error::{DecodeError, EncodeError, Incompatibility, JsonError, ParseError, TooComplex};
pub use framing::{Frame, Guid, KEY_HEADER, Payload, SchemaId, VALUE_HEADER};
pub use identity::Identity;
pub use options::{Format, JsonEncoding, Policy, Referenced, Strictness};
pub use protobuf::outline;
pub use schema::Schema;
pub use shape::{Field, Shape};
pub use value::{Partial, Value};
