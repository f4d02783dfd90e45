//! Why a request fails, with Confluent's error codes.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use loggos_schema::{ParseError, SchemaId, TooComplex};
use serde_json::json;

use crate::rights::Permission;

pub(crate) const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("The request is invalid: {0}")]
    BadRequest(String),
    #[error("Not authorized: this needs {0}; see loggos acl")]
    Denied(Permission),
    /// It doesn't name the schema's subjects, which the caller may not know.
    #[error("Not authorized: schema {0} needs Describe on the topic of one of its subjects; see loggos acl")]
    SchemaDenied(SchemaId, Permission),
    #[error("This port does not let you {0} schemas: use the port of --api-listen, or see --console")]
    Closed(&'static str),
    #[error("HTTP 404 Not Found")]
    NoRoute,
    #[error("Subject '{0}' not found.")]
    SubjectNotFound(String),
    #[error("Version {0} not found.")]
    VersionNotFound(i32),
    #[error("Schema {0} not found")]
    IdNotFound(SchemaId),
    #[error("Schema not found")]
    SchemaNotFound,
    #[error("Subject '{0}' was soft deleted. Set permanent=true to delete it permanently")]
    SubjectDeleted(String),
    #[error("Subject '{0}' was not deleted first before being permanently deleted")]
    SubjectNotDeleted(String),
    #[error("Subject '{0}' Version {1} was soft deleted. Set permanent=true to delete it permanently")]
    VersionDeleted(String, i32),
    #[error("Subject '{0}' Version {1} was not deleted first before being permanently deleted")]
    VersionNotDeleted(String, i32),
    #[error("Subject '{0}' does not have subject-level compatibility configured")]
    NoConfig(String),
    #[error("Subject '{0}' does not have subject-level mode configured")]
    NoMode(String),
    #[error(
        "Schema being registered is incompatible with an earlier schema for subject \"{0}\", details: [{details}]",
        details = .1.join("; ")
    )]
    Incompatible(String, Vec<String>),
    #[error("Invalid schema: {0}")]
    InvalidSchema(#[from] ParseError),
    #[error("Invalid schema: {0}")]
    TooComplex(#[from] TooComplex),
    #[error("Invalid schema: it refers to version {1} of subject '{0}', which is not registered")]
    MissingReference(String, i32),
    #[error("The version '{0}' is invalid: it must be 'latest' or from 1 to 2147483647")]
    InvalidVersion(String),
    #[error("Version {0} can't be given: the next version of the subject is {1}")]
    NotNextVersion(i32, i32),
    #[error(
        "Invalid compatibility level: it must be NONE, or BACKWARD, FORWARD or FULL, also with _TRANSITIVE"
    )]
    InvalidLevel,
    #[error("Invalid mode: it must be READWRITE, READONLY, READONLY_OVERRIDE or IMPORT")]
    InvalidMode,
    #[error("{0}")]
    NotPermitted(String),
    #[error(
        "The topic _schemas lacks loggos.schemas.writable=true, so schemas are read-only. Stop the mirror or the \
         schema registry that writes it, and run `loggos schema adopt`"
    )]
    NotWritable,
    #[error("Version {1} of subject '{0}' is referenced by schema {2}")]
    Referenced(String, i32, i32),
    #[error("A subject's name is 1 to 1024 bytes without control characters, after at most one context")]
    InvalidSubject,
    #[error("{0}")]
    TooLarge(&'static str),
    #[error("The schemas are unavailable: {0}")]
    Unavailable(String),
    /// The store's own client may not read `_schemas`. In a server that is transient.
    #[error("The schemas are unavailable: {0}")]
    TopicDenied(String),
    #[error("HTTP 406 Not Acceptable")]
    NotAcceptable,
}

impl Error {
    pub const fn code(&self) -> u32 {
        match self {
            Self::BadRequest(_) => 400,
            Self::Denied(_) | Self::SchemaDenied(..) => 40301,
            Self::Closed(_) => 40302,
            Self::NotAcceptable => 406,
            Self::NoRoute => 404,
            Self::SubjectNotFound(_) => 40401,
            Self::VersionNotFound(_) => 40402,
            Self::IdNotFound(_) | Self::SchemaNotFound => 40403,
            Self::SubjectDeleted(_) => 40404,
            Self::SubjectNotDeleted(_) => 40405,
            Self::VersionDeleted(..) => 40406,
            Self::VersionNotDeleted(..) => 40407,
            Self::NoConfig(_) => 40408,
            Self::NoMode(_) => 40409,
            Self::Incompatible(..) => 40901,
            Self::InvalidSchema(ParseError::TooLarge) | Self::TooLarge(_) => 42209,
            Self::InvalidSchema(_) | Self::TooComplex(_) | Self::MissingReference(..) => 42201,
            Self::InvalidVersion(_) | Self::NotNextVersion(..) => 42202,
            Self::InvalidLevel => 42203,
            Self::InvalidMode => 42204,
            Self::NotPermitted(_) | Self::NotWritable => 42205,
            Self::Referenced(..) => 42206,
            Self::InvalidSubject => 42208,
            Self::Unavailable(_) | Self::TopicDenied(_) => 50301,
        }
    }

    /// The first three digits of the code.
    pub fn status(&self) -> StatusCode {
        let status = if self.code() < 1000 { self.code() } else { self.code() / 100 };
        StatusCode::from_u16(status as u16).expect("it has three digits")
    }

    pub(crate) fn body(&self) -> String {
        json!({ "error_code": self.code(), "message": self.to_string() }).to_string()
    }

    /// Whether a retry may succeed.
    pub const fn is_unavailable(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::TopicDenied(_))
    }
}

impl From<Permission> for Error {
    fn from(denied: Permission) -> Self {
        Self::Denied(denied)
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.status(), [(header::CONTENT_TYPE, CONTENT_TYPE)], self.body()).into_response()
    }
}
