//! Decodes the keys and values that name a schema, with one user's rights.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use loggos_protocol::batch::Record;
use loggos_protocol::ids::TopicName;
use loggos_schema::{Partial, SchemaId};
use loggos_schema_registry::{DecodeError, Part, Resolver, Rights, Store};
use parking_lot::Mutex;

use crate::encoding;
use crate::filter::Filter;

/// How long the schemas count as unavailable after a failure, so that not every record waits for them.
const OUTAGE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub enum Decoding {
    /// The key or value is null, or names no schema.
    Plain,
    Json {
        schema_id: i32,
        context: String,
        json: String,
        /// Why `json` may not stand for the bytes.
        skipped: Option<String>,
    },
    Failed(DecodeError),
}

impl Decoding {
    pub fn json(&self) -> Option<&[u8]> {
        if let Self::Json { json, .. } = self { Some(json.as_bytes()) } else { None }
    }
}

#[derive(Debug)]
pub struct Decoded {
    pub key: Decoding,
    pub value: Decoding,
}

impl Decoded {
    pub const PLAIN: Self = Self { key: Decoding::Plain, value: Decoding::Plain };

    /// The key and the value, where they have been decoded.
    pub fn json(&self) -> [Option<&[u8]>; 2] {
        [self.key.json(), self.value.json()]
    }

    pub fn parts(&self) -> [(&'static str, &Decoding); 2] {
        [("key", &self.key), ("value", &self.value)]
    }

    /// Adds the key and the value to a record's JSON, as strings so that no reader rounds numbers. A part
    /// that failed adds its reason instead.
    pub fn add_to(&self, object: &mut serde_json::Value) {
        for (name, part) in self.parts() {
            match part {
                Decoding::Plain => {}
                Decoding::Json { schema_id, json, skipped, .. } => {
                    if let Some(reason) = skipped {
                        object[format!("{name}_error")] = reason.as_str().into();
                    }
                    object[format!("{name}_schema_id")] = (*schema_id).into();
                    object[format!("{name}_decoded")] = json.as_str().into();
                }
                Decoding::Failed(reason) => object[format!("{name}_error")] = reason.to_string().into(),
            }
        }
    }

    /// Why a part could not even be tried.
    pub fn outage(&self) -> Option<&str> {
        self.parts().into_iter().find_map(|(_, part)| match part {
            Decoding::Failed(DecodeError::Unreachable(reason)) => Some(reason.as_str()),
            _ => None,
        })
    }
}

/// The default decodes nothing. Clones share what they know.
#[derive(Clone, Default)]
pub struct Decoder(Option<Arc<Schemas>>);

struct Schemas {
    /// A server's store. A command has none, and leaves all loading to its resolver.
    store: Option<Store>,
    resolver: Resolver,
    first_failure: OnceLock<DecodeError>,
    first_ambiguity: OnceLock<String>,
    /// The outcome and the time of the last catch-up, if that still counts.
    caught_up: Mutex<Option<(Result<(), DecodeError>, Instant)>>,
}

impl Decoder {
    pub fn new(store: Store, rights: Arc<dyn Rights>) -> Self {
        let resolver = Resolver::of_store(store.clone(), rights);
        Self::with(Some(store), resolver)
    }

    /// The decoder of a command, whose schemas may lie in another schema registry.
    pub fn of_resolver(resolver: Resolver) -> Self {
        Self::with(None, resolver)
    }

    fn with(store: Option<Store>, resolver: Resolver) -> Self {
        let schemas = Schemas {
            store,
            resolver,
            first_failure: OnceLock::new(),
            first_ambiguity: OnceLock::new(),
            caught_up: Mutex::default(),
        };
        Self(Some(Arc::new(schemas)))
    }

    /// The first reason for which a key or value that names a schema was not decoded.
    pub fn first_failure(&self) -> Option<&DecodeError> {
        self.0.as_ref()?.first_failure.get()
    }

    /// The first reason for which a key or value may have been decoded with the wrong schema.
    pub fn first_ambiguity(&self) -> Option<&str> {
        self.0.as_ref()?.first_ambiguity.get().map(String::as_str)
    }

    /// Notes that the next records may have schemas that are not loaded yet.
    pub fn fetched(&self) {
        if let Some(schemas) = &self.0 {
            schemas.caught_up.lock().take_if(|(outcome, at)| outcome.is_ok() || at.elapsed() >= OUTAGE);
        }
    }

    pub async fn decode(&self, topic: &TopicName, record: &Record) -> Decoded {
        let Some(schemas) = &self.0 else { return Decoded::PLAIN };
        Decoded {
            key: schemas.decode(topic, record, Part::Key).await,
            value: schemas.decode(topic, record, Part::Value).await,
        }
    }

    /// Decodes only the parts that `filter` needs for its verdict.
    pub async fn decode_for(&self, filter: &Filter, topic: &TopicName, record: &Record) -> Decoded {
        let mut decoded = Decoded::PLAIN;
        if let Some(schemas) = &self.0
            && filter.covers_time(record.timestamp)
        {
            if filter.reads_key() {
                decoded.key = schemas.decode(topic, record, Part::Key).await;
            }
            if filter.reads_value() {
                decoded.value = schemas.decode(topic, record, Part::Value).await;
            }
        }
        decoded
    }
}

impl Schemas {
    async fn decode(&self, topic: &TopicName, record: &Record, part: Part) -> Decoding {
        let undecodable = |error: loggos_schema::DecodeError| DecodeError::Undecodable(error.to_string());
        let outcome = match part.frame(record) {
            None | Some(Err(loggos_schema::DecodeError::NoSchemaId)) => return Decoding::Plain,
            // A small 64-bit integer begins like this, and no schema registry gives the id.
            Some(Ok(frame)) if frame.id == SchemaId::Id(0) => return Decoding::Plain,
            Some(Ok(frame)) => match self.load(frame.id).await {
                Ok(()) => self.resolver.resolve(topic, record, part).await,
                Err(DecodeError::NotFound(_)) if part == Part::Key && !frame.is_in_header() => Ok(None),
                Err(error) => Err(error),
            },
            Some(Err(error)) => Err(undecodable(error)),
        };

        let outcome = outcome.and_then(|resolved| {
            let Some(resolved) = resolved else { return Ok(Decoding::Plain) };
            let Partial { value, skipped } = resolved
                .payload(record, part)
                .and_then(|payload| resolved.decode(&payload))
                .map_err(undecodable)?;
            if let Some(reason) = &resolved.ambiguity {
                self.first_ambiguity.get_or_init(|| reason.clone());
            }

            Ok(Decoding::Json {
                schema_id: resolved.id,
                context: resolved.context.clone(),
                json: value.to_string(),
                skipped,
            })
        });

        // An integer can look like a schema id, so a failure to decode one is not shown.
        match outcome {
            Ok(decoding) => decoding,
            // Without a store nothing remembers an outage, so every further integer would wait for it too.
            Err(error @ DecodeError::Unreachable(_)) if self.store.is_none() => Decoding::Failed(error),
            Err(_) if part.data(record).and_then(encoding::integer).is_some() => Decoding::Plain,
            Err(error) => {
                self.first_failure.get_or_init(|| error.clone());
                Decoding::Failed(error)
            }
        }
    }

    /// Any binary data can look like an id, so all the unknown ids of a fetch share one catch-up.
    async fn load(&self, id: SchemaId) -> Result<(), DecodeError> {
        let Some(store) = &self.store else { return Ok(()) };
        if store.has_id(id) {
            return Ok(());
        }

        let known = self.caught_up.lock().clone();
        if let Some((outcome, _)) = known {
            outcome?;
        } else {
            let outcome = Box::pin(store.catch_up()).await.map_err(DecodeError::from);
            *self.caught_up.lock() = Some((outcome.clone(), Instant::now()));
            outcome?;
        }

        if !store.has_id(id) {
            return Err(DecodeError::NotFound(format!("schema {id} is not registered")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use loggos_protocol::ids::{Offset, Timestamp};
    use loggos_schema_registry::Unrestricted;

    use super::*;

    #[tokio::test]
    async fn unavailable_schemas_are_reported_and_tried_once_and_plain_data_needs_none() {
        static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
        let store = Store::new(|| {
            ATTEMPTS.fetch_add(1, Relaxed);
            None
        });
        let decoder = Decoder::new(store, Arc::new(Unrestricted));
        let record = |value: &'static [u8]| Record {
            offset: Offset::new(0),
            timestamp: Timestamp::new(0),
            key: None,
            value: Some(value.into()),
            headers: Vec::new(),
        };
        for plain in [&b"text"[..], &[0, 0, 0, 0, 0, 0, 0, 7]] {
            assert!(matches!(decoder.decode(&"t".into(), &record(plain)).await.value, Decoding::Plain));
        }
        assert_eq!(ATTEMPTS.load(Relaxed), 0);
        for framed in [&[0, 0, 0, 0, 1, 2], &[0, 0, 0, 0, 2, 2]] {
            decoder.fetched();
            assert!(decoder.decode(&"t".into(), &record(framed)).await.outage().is_some());
        }
        assert_eq!(ATTEMPTS.load(Relaxed), 1);
    }
}
