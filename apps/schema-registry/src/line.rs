//! Decodes a record for a line of JSON, as `loggos consume` and the HTTP routes write it.

use loggos_client::Record;
use loggos_runtime::record_json::Decoded;
use serde_json::value::RawValue;

use crate::resolver::{DecodeError, Part, Resolver};

impl Resolver {
    /// The key and the value. A key without a schema id is no failure, since most keys are plain text. The
    /// only error is `Unreachable`.
    pub async fn for_line(&self, record: &Record) -> Result<[Option<Decoded>; 2], DecodeError> {
        let is_plain = matches!(Part::Key.frame(record), Some(Err(loggos_schema::DecodeError::NoSchemaId)));
        let key = if is_plain { None } else { self.part_for_line(record, Part::Key).await? };
        Ok([key, self.part_for_line(record, Part::Value).await?])
    }

    async fn part_for_line(&self, record: &Record, part: Part) -> Result<Option<Decoded>, DecodeError> {
        match self.decode(record, part).await {
            Ok(decoded) => Ok(decoded.map(|decoded| match RawValue::from_string(decoded.json) {
                Ok(json) => Decoded::Json { schema_id: decoded.id, json },
                Err(error) => Decoded::Failed(error.to_string()),
            })),
            Err(DecodeError::Undecodable(reason)) => Ok(Some(Decoded::Failed(reason))),
            Err(unreachable) => Err(unreachable),
        }
    }
}
