//! Finds the schemas of records, in the cluster's `_schemas` or at a URL, and decodes with them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use loggos_boxed::boxed;
use loggos_client::{Cluster, Record};
use loggos_schema::limits::REFERENCED_SCHEMAS;
use loggos_schema::{Frame, KEY_HEADER, Payload, Schema, SchemaId, Strictness, VALUE_HEADER, Value};
use parking_lot::Mutex;

use crate::cache::Cache;
use crate::error::Error;
use crate::model::{NewSchema, Stored};
use crate::register;
use crate::remote::{Remote, RemoteError, Url, path_segment};
use crate::rights::{Rights, Unrestricted};
use crate::state::State;
use crate::store::Store;
use crate::subject;

/// How long an id stays unknown, so that many records with it cost one request.
const MISS_LIFETIME: Duration = Duration::from_secs(1);

/// Where a tool finds schemas.
#[derive(Args, Clone, Debug, Default)]
pub struct SourceOptions {
    /// Take schemas from the schema registry at this URL, which may have USER:PASSWORD@ [default: the
    /// cluster's topic _schemas, which needs Read]
    #[arg(long, env = "LOGGOS_SCHEMA_REGISTRY", hide_env_values = true, value_name = "URL")]
    pub schema_registry: Option<Url>,
}

impl SourceOptions {
    pub fn resolver(&self, cluster: &Cluster) -> Resolver {
        match &self.schema_registry {
            Some(url) => Resolver::new(Source::Remote(Remote::new(url.clone(), cluster.security().clone()))),
            None => Resolver::of_store(Store::of(cluster), Arc::new(Unrestricted)),
        }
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

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The data or its schema is at fault, and a retry won't help.
    #[error("{0}")]
    Undecodable(String),
    /// Nothing is known about the data, because the schemas can't be read now.
    #[error("{0}")]
    Unreachable(String),
}

impl From<loggos_schema::DecodeError> for DecodeError {
    fn from(error: loggos_schema::DecodeError) -> Self {
        Self::Undecodable(error.to_string())
    }
}

impl From<Error> for DecodeError {
    fn from(error: Error) -> Self {
        if error.is_unavailable() {
            Self::Unreachable(error.to_string())
        } else {
            Self::Undecodable(error.to_string())
        }
    }
}

impl From<RemoteError> for DecodeError {
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::Rejected { code: 40401..=40403, message } => Self::Undecodable(message),
            other => Self::Unreachable(format!("--schema-registry: {other}")),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Key,
    Value,
}

impl Part {
    /// The framing of this part of a record; `None` if the part is null.
    pub fn frame(self, record: &Record) -> Option<Result<Frame<'_>, loggos_schema::DecodeError>> {
        let (data, name) = match self {
            Self::Key => (&record.key, KEY_HEADER),
            Self::Value => (&record.value, VALUE_HEADER),
        };
        let header = record.headers.iter().rfind(|header| header.key == name);
        Some(Frame::read(data.as_deref()?, header.and_then(|header| header.value.as_deref())))
    }
}

#[derive(Clone, Debug)]
pub struct Resolved {
    /// It is -1 if another schema registry was given a GUID, and doesn't tell the id.
    pub id: i32,
    pub schema: Arc<Schema>,
}

/// A key or value whose schema is known.
#[derive(Clone, Debug)]
pub struct Framed<'a> {
    pub id: i32,
    pub schema: Arc<Schema>,
    pub payload: Payload<'a>,
}

impl Framed<'_> {
    pub fn value(&self) -> Result<Value<'_>, DecodeError> {
        Ok(self.schema.decode(&self.payload)?)
    }
}

/// A key or value as one line of JSON.
#[derive(Clone, Debug)]
pub struct Decoded {
    pub id: i32,
    pub schema: Arc<Schema>,
    pub json: String,
}

enum Source {
    Store(Store, Arc<dyn Rights>),
    Remote(Remote),
}

/// Each outcome of an id, with its time.
type Known = Cache<SchemaId, (Result<Resolved, DecodeError>, Instant)>;

/// Clones share what they have found.
#[derive(Clone)]
pub struct Resolver(Arc<(Source, Mutex<Known>)>);

impl Resolver {
    fn new(source: Source) -> Self {
        Self(Arc::new((source, Mutex::default())))
    }

    /// A server's resolver for one user. It keeps a schema that the user was allowed to read once.
    pub fn of_store(store: Store, rights: Arc<dyn Rights>) -> Self {
        Self::new(Source::Store(store, rights))
    }

    #[boxed]
    pub async fn schema(&self, id: SchemaId) -> Result<Resolved, DecodeError> {
        let known = self.0.1.lock().get(&id);
        match known {
            Some((outcome, at)) if outcome.is_ok() || at.elapsed() < MISS_LIFETIME => outcome,
            _ => {
                let fetched = Box::pin(self.fetch(id)).await;
                let bytes = fetched.as_ref().map_or(0, |resolved| resolved.schema.text().len());
                if !matches!(fetched, Err(DecodeError::Unreachable(_))) {
                    self.0.1.lock().insert(id, (fetched.clone(), Instant::now()), bytes);
                }
                fetched
            }
        }
    }

    async fn fetch(&self, id: SchemaId) -> Result<Resolved, DecodeError> {
        match (&self.0.0, id) {
            (Source::Store(store, rights), _) => {
                parse_stored(store, store.schema(id, &**rights).await?).await
            }
            (Source::Remote(remote), SchemaId::Id(id)) => {
                let json = remote.get(&format!("/schemas/ids/{id}")).await?;
                parse_remote(remote, "", NewSchema { id: Some(id), ..json }).await
            }
            (Source::Remote(remote), SchemaId::Guid(guid)) => {
                parse_remote(remote, "", remote.get(&format!("/schemas/guids/{guid}")).await?).await
            }
        }
    }

    /// The latest version of a subject.
    #[boxed]
    pub async fn latest(&self, subject: &str) -> Result<Resolved, DecodeError> {
        match &self.0.0 {
            Source::Store(store, rights) => {
                parse_stored(store, store.latest(subject, &**rights).await?.schema).await
            }
            Source::Remote(remote) => {
                let json =
                    remote.get(&format!("/subjects/{}/versions/latest", path_segment(subject))).await?;
                parse_remote(remote, subject::context(subject), json).await
            }
        }
    }

    /// A part of a record with its schema; `None` if the part is null.
    #[boxed]
    pub async fn resolve<'a>(
        &self,
        record: &'a Record,
        part: Part,
    ) -> Result<Option<Framed<'a>>, DecodeError> {
        let Some(frame) = part.frame(record).transpose()? else { return Ok(None) };
        let Resolved { id, schema } = self.schema(frame.id).await?;
        Ok(Some(Framed { id, payload: frame.payload(schema.format())?, schema }))
    }

    /// The same as JSON.
    pub async fn decode(&self, record: &Record, part: Part) -> Result<Option<Decoded>, DecodeError> {
        let Some(framed) = self.resolve(record, part).await? else { return Ok(None) };
        let json = framed.value()?.to_string();
        Ok(Some(Decoded { id: framed.id, schema: framed.schema, json }))
    }
}

async fn parse_stored(store: &Store, stored: Arc<Stored>) -> Result<Resolved, DecodeError> {
    let id = stored.id;
    Ok(Resolved { id, schema: store.compute(store.state(), move |view| (view.parsed)(&stored)).await? })
}

/// Fetches all that a schema refers to, and parses it.
async fn parse_remote(remote: &Remote, context: &str, json: NewSchema) -> Result<Resolved, DecodeError> {
    let stored = Stored::new(context, json).map_err(Error::from)?;
    let mut state = State::default();
    for _ in 0..=REFERENCED_SCHEMAS {
        let missing = state.dependencies(&stored).err();
        let Some(Error::MissingReference(subject, version)) = missing else { break };
        let path = format!("/subjects/{}/versions/{version}?deleted=true", path_segment(&subject));
        if state.insert_json(&subject, version, remote.get(&path).await?).is_none() {
            break;
        }
    }
    let (schema, _) = register::parse(&state, &stored, Strictness::Lenient)?;
    Ok(Resolved { id: stored.id, schema: Arc::new(schema) })
}
