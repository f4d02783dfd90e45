//! The broker's check of produced records, against the schemas of its schema registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use loggos_broker::api::{RecordCheck, SchemaValidator, SchemaViolation};
use loggos_broker::config::{SchemaValidation, SubjectNameStrategy, TopicConfig};
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::batch::RawRecord;
use loggos_protocol::ids::TopicName;
use loggos_schema::{DecodeError, Frame, KEY_HEADER, Schema, SchemaId, VALUE_HEADER};
use loggos_schema_registry::{Store, Stored, tagged};

pub struct Validator(pub Store);

impl SchemaValidator for Validator {
    fn record_check<'a>(&'a self, topic: &'a TopicName, config: &'a TopicConfig) -> RecordCheck<'a> {
        let decodes = config.loggos_schema_validation == SchemaValidation::Payload;
        let rule = |is_on: bool, part, header, strategy| {
            is_on.then_some(Rule { store: &self.0, topic, part, header, strategy, decodes, last: None })
        };

        let is_on = config.confluent_key_schema_validation;
        let strategy = config.confluent_key_subject_name_strategy;
        let mut keys = rule(is_on, "key", KEY_HEADER, strategy);

        let is_on = config.confluent_value_schema_validation;
        let strategy = config.confluent_value_subject_name_strategy;
        let mut values = rule(is_on, "value", VALUE_HEADER, strategy);

        // A null key or value has no schema id, and passes: tombstones must stay possible.
        Box::new(move |record: &RawRecord<'_>| {
            if let (Some(rule), Some(key)) = (&mut keys, record.key) {
                rule.check(key, record)?;
            }
            match (&mut values, record.value()) {
                (Some(rule), Some(value)) => rule.check(value, record),
                _ => Ok(()),
            }
        })
    }

    fn respond<'a>(
        &'a self,
        fields: &'a BTreeMap<i32, Bytes>,
        may_describe: &'a (dyn Fn(Resource<'_>) -> bool + Send + Sync),
    ) -> BoxFuture<'a, Option<(i32, Bytes)>> {
        Box::pin(async move {
            let rights = |operation: Operation, resource: Resource<'_>| {
                operation == Operation::Describe && may_describe(resource)
            };
            Some((tagged::TAG, tagged::respond(&self.0, fields.get(&tagged::TAG)?, &rights).await))
        })
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.0.catch_up().await.is_ok() })
    }
}

/// What a topic requires of its keys, or of its values.
struct Rule<'a> {
    store: &'a Store,
    topic: &'a TopicName,
    part: &'static str,
    header: &'static str,
    strategy: SubjectNameStrategy,
    decodes: bool,
    last: Option<Accepted>,
}

/// The schema of the previous record, which most records share.
struct Accepted {
    id: SchemaId,
    /// `None` if the id alone decides.
    schema: Option<Arc<Schema>>,
    /// The Protobuf message, whose name may decide the subject.
    indexes: Vec<u32>,
}

impl Rule<'_> {
    fn check(&mut self, data: &[u8], record: &RawRecord<'_>) -> Result<(), SchemaViolation> {
        let part = self.part;
        let invalid =
            |error: DecodeError| SchemaViolation::Invalid(format!("the {part} is invalid: {error}"));
        let frame = Frame::read(data, record.last_header(self.header)).map_err(invalid)?;

        let last = self.last.as_ref().filter(|last| last.id == frame.id);
        match last {
            Some(Accepted { schema: None, .. }) => return Ok(()),
            Some(Accepted { schema: Some(schema), indexes, .. }) => {
                if let Ok(payload) = frame.payload(schema.format())
                    && payload.indexes == *indexes
                {
                    return if self.decodes { schema.validate(&payload).map_err(invalid) } else { Ok(()) };
                }
            }
            None => {}
        }

        let id = frame.id;
        let stored = self.find(&frame)?;
        if !self.decodes && self.strategy == SubjectNameStrategy::TopicName {
            self.last = Some(Accepted { id, schema: None, indexes: Vec::new() });
            return Ok(());
        }

        let unparsed =
            |_| SchemaViolation::Unknown(format!("the {part} has schema {id}, which can't be parsed"));
        let schema = self.store.parse(&stored).map_err(unparsed)?;
        let payload = frame.payload(schema.format()).map_err(invalid)?;
        self.last =
            Some(Accepted { id, schema: Some(Arc::clone(&schema)), indexes: payload.indexes.clone() });
        if self.decodes { schema.validate(&payload).map_err(invalid) } else { Ok(()) }
    }

    /// The error doesn't name the record's type, since the producer may have no right to see the schema.
    fn find(&self, frame: &Frame<'_>) -> Result<Arc<Stored>, SchemaViolation> {
        let Self { store, topic, part, strategy, .. } = self;
        let id = frame.id;
        let subject = |record_name: &str| match strategy {
            SubjectNameStrategy::TopicName => format!("{topic}-{part}"),
            SubjectNameStrategy::RecordName => record_name.to_owned(),
            SubjectNameStrategy::TopicRecordName => format!("{topic}-{record_name}"),
        };
        let record_name = |stored: &Stored| match strategy {
            SubjectNameStrategy::TopicName => Some(String::new()),
            _ => store.parse(stored).ok()?.record_name(&frame.payload(stored.format).ok()?.indexes),
        };

        store.in_subject(id, &|stored| Some(subject(&record_name(stored)?))).ok_or_else(|| {
            let subject = subject("<record name>");
            SchemaViolation::Unknown(format!(
                "the {part} has schema {id}, which is no version of subject {subject}"
            ))
        })
    }
}
