//! The broker's check of produced records, against the schemas of its schema registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use loggos_broker::api::{RecordCheck, SchemaValidator, Violation};
use loggos_broker::config::{SchemaValidation, SubjectNameStrategy, TopicConfig};
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::batch::RawRecord;
use loggos_protocol::ids::TopicName;
use loggos_schema::{DecodeError, Frame, KEY_HEADER, Schema, SchemaId, VALUE_HEADER};
use loggos_schema_registry::{Store, tagged};

pub struct Validator(pub Store);

impl SchemaValidator for Validator {
    fn record_check<'a>(&'a self, topic: &'a TopicName, config: &'a TopicConfig) -> RecordCheck<'a> {
        let decodes = config.loggos_schema_validation == SchemaValidation::Payload;
        let rule = |is_on: bool, part, header, strategy| {
            is_on.then_some(Rule { store: &self.0, topic, part, header, strategy, decodes, last: None })
        };
        let (is_on, strategy) =
            (config.confluent_key_schema_validation, config.confluent_key_subject_name_strategy);
        let mut keys = rule(is_on, "key", KEY_HEADER, strategy);
        let (is_on, strategy) =
            (config.confluent_value_schema_validation, config.confluent_value_subject_name_strategy);
        let mut values = rule(is_on, "value", VALUE_HEADER, strategy);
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
    fn check(&mut self, data: &[u8], record: &RawRecord<'_>) -> Result<(), Violation> {
        let part = self.part;
        let invalid = |error: DecodeError| Violation::Invalid(format!("the {part} is invalid: {error}"));
        let frame = Frame::read(data, record.last_header(self.header)).map_err(invalid)?;
        let last = self.last.as_ref().filter(|last| last.id == frame.id);
        let schema = match last {
            Some(Accepted { schema: None, .. }) => return Ok(()),
            Some(Accepted { schema, .. }) => schema.clone(),
            None if self.decodes || self.strategy != SubjectNameStrategy::TopicName => {
                Some(self.parse(frame.id)?)
            }
            None => None,
        };
        let payload =
            schema.as_ref().map(|schema| frame.payload(schema.format())).transpose().map_err(invalid)?;
        let indexes = payload.as_ref().map_or(&[][..], |payload| &payload.indexes);
        if last.is_none_or(|last| last.indexes != indexes) {
            self.check_subject(frame.id, || schema.as_ref()?.record_name(indexes))?;
            self.last = Some(Accepted { id: frame.id, schema: schema.clone(), indexes: indexes.to_vec() });
        }
        match schema.zip(payload) {
            Some((schema, payload)) if self.decodes => schema.validate(&payload).map_err(invalid),
            _ => Ok(()),
        }
    }

    fn parse(&self, id: SchemaId) -> Result<Arc<Schema>, Violation> {
        let unknown =
            |why: &str| Violation::Unknown(format!("the {} has schema {id}, which {why}", self.part));
        let stored = self.store.lookup(id).ok_or_else(|| unknown("is not registered"))?;
        self.store.parse(&stored).map_err(|_| unknown("can't be parsed"))
    }

    /// The messages don't name the record's type, since the producer may have no right to see the schema.
    fn check_subject(&self, id: SchemaId, name: impl FnOnce() -> Option<String>) -> Result<(), Violation> {
        let Self { topic, part, .. } = self;
        let (subject, shown) = match self.strategy {
            SubjectNameStrategy::TopicName => (Some(format!("{topic}-{part}")), format!("{topic}-{part}")),
            SubjectNameStrategy::RecordName => (name(), "<record name>".to_owned()),
            SubjectNameStrategy::TopicRecordName => {
                (name().map(|name| format!("{topic}-{name}")), format!("{topic}-<record name>"))
            }
        };
        if subject.is_some_and(|subject| self.store.has_version(&subject, id)) {
            return Ok(());
        }
        Err(Violation::Unknown(format!("the {part} has schema {id}, which is no version of subject {shown}")))
    }
}
