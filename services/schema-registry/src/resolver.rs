//! Finds the schemas of a topic's records, and keeps them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use loggos_boxed::boxed;
use loggos_client::{Cluster, Record, TopicName};
use loggos_schema::{Frame, KEY_HEADER, SchemaId, VALUE_HEADER};
use parking_lot::Mutex;

use crate::cache::Cache;
use crate::choice::Usage;
use crate::remote::{Remote, Url};
use crate::rights::Rights;
use crate::source::{DecodeError, Resolved, Source};
use crate::store::Store;

/// The memory of the schemas that a tool keeps, and one request in a server.
const TOOL_BYTES_MAX: usize = 256 << 20;
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// How long an id stays unknown, so that many records with it cost one request.
const MISS_LIFETIME: Duration = Duration::from_secs(1);

/// Where a tool finds schemas.
#[derive(Args, Clone, Debug, Default)]
pub struct SourceOptions {
    /// Take schemas from the schema registry at this URL, which may have USER:PASSWORD@ [default: the
    /// cluster's own]
    #[arg(long, env = "LOGGOS_SCHEMA_REGISTRY", hide_env_values = true, value_name = "URL")]
    pub schema_registry: Option<Url>,
}

impl SourceOptions {
    pub fn resolver(&self, cluster: &Cluster) -> Resolver {
        let source = match &self.schema_registry {
            Some(url) => Source::Remote(Remote::new(url.clone(), cluster.security().clone())),
            None => Source::of(cluster),
        };
        Resolver::new(source, loggos_budget::fitted(TOOL_BYTES_MAX, 4))
    }
}

/// Whether a tool decodes records, and with which schemas.
#[derive(Args, Clone, Debug, Default)]
pub struct DecodeOptions {
    /// Decode keys and values that name an Avro, Protobuf or JSON schema
    #[arg(long)]
    pub decode: bool,

    #[command(flatten)]
    pub source: SourceOptions,
}

impl DecodeOptions {
    /// `None` without `--decode`.
    pub fn resolver(&self, cluster: &Cluster) -> Option<Resolver> {
        self.decode.then(|| self.source.resolver(cluster))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Key,
    Value,
}

impl Part {
    pub fn data(self, record: &Record) -> Option<&[u8]> {
        if self == Self::Key { record.key.as_deref() } else { record.value.as_deref() }
    }

    /// The framing of this part of a record; `None` if the part is null.
    pub fn frame(self, record: &Record) -> Option<Result<Frame<'_>, loggos_schema::DecodeError>> {
        let name = if self == Self::Key { KEY_HEADER } else { VALUE_HEADER };
        let header = record.headers.iter().rfind(|header| header.key == name);
        Some(Frame::read(self.data(record)?, header.and_then(|header| header.value.as_deref())))
    }
}

type Key = (SchemaId, Part, Usage, TopicName);
type Outcome = Result<Arc<Resolved>, DecodeError>;
/// Each outcome, with its time.
type Known = Cache<Key, (Outcome, Instant)>;

/// Clones share what they have found.
#[derive(Clone)]
pub struct Resolver(Arc<Shared>);

struct Shared {
    source: Source,
    known: Mutex<Known>,
}

impl Resolver {
    fn new(source: Source, bytes_max: usize) -> Self {
        let known =
            Known::new(bytes_max, |(outcome, _)| outcome.as_ref().map_or(0, |found| found.schema.memory()));
        Self(Arc::new(Shared { source, known: Mutex::new(known) }))
    }

    /// A server's resolver for one user. It keeps a schema that the user was allowed to read once.
    pub fn of_store(store: Store, rights: Arc<dyn Rights>) -> Self {
        Self::new(Source::Store(store, rights), REQUEST_BYTES_MAX)
    }

    /// The latest version of a subject.
    #[boxed]
    pub async fn latest(&self, subject: &str) -> Result<Resolved, DecodeError> {
        self.0.source.fetch(subject, None).await
    }

    /// The schema of a part of a record; `None` if the part is null, or a key without a schema, as most are.
    pub async fn resolve(
        &self,
        topic: &TopicName,
        record: &Record,
        part: Part,
    ) -> Result<Option<Arc<Resolved>>, DecodeError> {
        let frame = match part.frame(record) {
            None => return Ok(None),
            Some(Err(loggos_schema::DecodeError::NoSchemaId)) if part == Part::Key => return Ok(None),
            Some(frame) => frame.map_err(|error| DecodeError::Undecodable(error.to_string()))?,
        };

        let may_be_long = part.data(record).is_some_and(|data| data.len() == size_of::<i64>());
        let usage = match (part, may_be_long) {
            _ if frame.is_in_header() => Usage::Framed,
            (Part::Key, true) => Usage::LongKey,
            (Part::Key, false) => Usage::Key,
            (Part::Value, true) => Usage::LongValue,
            (Part::Value, false) => Usage::Framed,
        };

        let key = (frame.id, part, usage, topic.clone());
        let known = self.0.known.lock().get(&key);
        let outcome = match known {
            Some((outcome, at)) if outcome.is_ok() || at.elapsed() < MISS_LIFETIME => outcome,
            _ => self.fetch(key).await,
        };

        match outcome {
            Err(DecodeError::NotFound(_)) if matches!(usage, Usage::Key | Usage::LongKey) => Ok(None),
            // A number can look like the id of any schema, also of one that is closed to the user.
            Err(DecodeError::Denied(_) | DecodeError::Undecodable(_)) if usage == Usage::LongKey => Ok(None),
            // An ambiguous key stays a number, unless it decodes completely by another schema than the
            // value's.
            Ok(found) if usage == Usage::LongKey && found.ambiguity.is_some() => {
                let is_of_value =
                    matches!(Part::Value.frame(record), Some(Ok(value)) if value.id == frame.id);
                let fits = frame
                    .payload(found.schema.format())
                    .is_ok_and(|payload| found.schema.decode(&payload).is_ok());
                Ok((fits && !is_of_value).then_some(found))
            }
            outcome => outcome.map(Some),
        }
    }

    #[boxed]
    async fn fetch(&self, key: Key) -> Outcome {
        let (id, part, usage, topic) = &key;
        let subject = format!("{topic}-{}", if *part == Part::Key { "key" } else { "value" });
        let outcome = self.0.source.fetch(&subject, Some((*id, *usage))).await.map(Arc::new);

        if !matches!(outcome, Err(DecodeError::Unreachable(_))) {
            self.0.known.lock().insert(key, (outcome.clone(), Instant::now()));
        }
        outcome
    }
}
