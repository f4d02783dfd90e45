//! Why a schema, a comparison or a record is rejected.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("unknown schema type '{0}'; expected AVRO, PROTOBUF or JSON")]
    UnknownFormat(String),
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The format's own rules, in its words.
    #[error("{0}")]
    Invalid(String),
    #[error("'{0}' is neither defined in the schema nor among its references")]
    Unresolved(String),
    #[error("the schema is larger than 1 MB")]
    TooLarge,
    #[error("the schema is nested more than 64 levels deep")]
    TooDeep,
    #[error("the schema's references exceed 8 MiB, 1,000 schemas or 32 levels")]
    TooManyReferences,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    #[error("invalid JSON at line {line}, column {column}: expected {expected}")]
    Syntax { line: usize, column: usize, expected: &'static str },
    #[error("the JSON is nested more than {0} levels deep")]
    TooDeep(usize),
    #[error("the JSON has more than a million values")]
    TooManyValues,
}

/// A comparison gave up without a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the schemas are too complex: comparing them takes more than a million steps")]
pub struct TooComplex;

/// One reason why a reader's schema cannot read a writer's data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} at {path}: {message}")]
pub struct Incompatibility {
    /// Confluent's `errorType`, such as `TYPE_MISMATCH`.
    pub kind: &'static str,
    pub path: String,
    pub message: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the data does not begin with a schema id")]
    NoSchemaId,
    #[error("the header does not hold a schema id")]
    InvalidHeader,
    #[error("the Protobuf message indexes name no message of the schema")]
    InvalidMessageIndexes,
    #[error("the data ends before its schema does")]
    Truncated,
    #[error("{0} bytes remain after the end of the data")]
    TrailingBytes(usize),
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The format's own rules, in its words.
    #[error("{0}")]
    Invalid(String),
    #[error("the data is nested more than 100 levels deep")]
    TooDeep,
    #[error("the data has more than a million values")]
    TooManyValues,
    #[error("the decoded data is larger than 16 MiB")]
    TooLarge,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    #[error(transparent)]
    Json(#[from] JsonError),
    /// `path` is like `$.items[2].price`.
    #[error("{path}: {problem}")]
    Mismatch { path: String, problem: String },
    #[error("an object fits both {0} and {1} of a union; name its branch, as in {{\"{0}\": {{...}}}}")]
    Ambiguous(String, String),
    /// The result could not be decoded again, or is not valid.
    #[error(transparent)]
    Undecodable(#[from] DecodeError),
}
