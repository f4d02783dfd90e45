//! Decodes a record by its resolved schema, also for a line of JSON as `loggos consume` and the HTTP routes
//! write it.

use loggos_client::{Record, TopicName};
use loggos_runtime::record_json::Decoded;
use loggos_schema::{DecodeError as Invalid, Partial, Payload};
use serde_json::value::RawValue;

use crate::resolver::{Part, Resolver};
use crate::source::{DecodeError, Resolved};

impl Resolved {
    pub fn payload<'a>(&self, record: &'a Record, part: Part) -> Result<Payload<'a>, Invalid> {
        part.frame(record).ok_or(Invalid::NoSchemaId)??.payload(self.schema.format())
    }

    pub fn decode<'a>(&'a self, payload: &Payload<'a>) -> Result<Partial<'a>, Invalid> {
        let Partial { value, skipped } = self.schema.decode_partial(payload)?;
        Ok(Partial { value, skipped: self.ambiguity.clone().or(skipped) })
    }

    pub fn to_json(&self, record: &Record, part: Part) -> Decoded {
        let decoded = self.payload(record, part).and_then(|payload| {
            let Partial { value, skipped } = self.decode(&payload)?;
            let json = RawValue::from_string(value.to_string())
                .map_err(|error| Invalid::Invalid(error.to_string()))?;
            Ok(Decoded::Json {
                schema_id: self.id,
                json,
                message: self.schema.message_name(&payload.indexes),
                skipped,
            })
        });
        decoded.unwrap_or_else(|error| Decoded::Failed(error.to_string()))
    }
}

impl Resolver {
    /// The key and the value. The only errors are `Unreachable` and `Denied`.
    pub async fn for_line(
        &self,
        topic: &TopicName,
        record: &Record,
    ) -> Result<[Option<Decoded>; 2], DecodeError> {
        let mut parts = [None, None];
        for (decoded, part) in parts.iter_mut().zip([Part::Key, Part::Value]) {
            *decoded = match self.resolve(topic, record, part).await {
                Err(DecodeError::NotFound(reason) | DecodeError::Undecodable(reason)) => {
                    Some(Decoded::Failed(reason))
                }
                resolved => resolved?.map(|resolved| resolved.to_json(record, part)),
            };
        }
        Ok(parts)
    }
}
