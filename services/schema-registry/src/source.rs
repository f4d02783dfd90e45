//! Fetches and parses the schemas of records: from `_schemas`, through a broker, or at a URL.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use loggos_client::{Admin, Cluster, TopicName};
use loggos_protocol::acl::Operation;
use loggos_schema::limits::REFERENCED_SCHEMAS;
use loggos_schema::{Guid, Schema, SchemaId, Strictness};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;

use crate::choice::{OF_OTHER_TOPIC, Usage, choose, unprefixed_topic};
use crate::error::Error;
use crate::model::{NewSchema, Stored};
use crate::remote::{Remote, RemoteError, parse_response, path_segment};
use crate::rights::{Rights, Unrestricted};
use crate::state::{Catalog, Lookup};
use crate::store::Store;
use crate::topic::TOPIC;
use crate::{register, subject, tagged};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// No subject that the data can belong to has its id.
    #[error("{0}")]
    NotFound(String),
    /// The data or its schema is at fault, and a retry won't help.
    #[error("{0}")]
    Undecodable(String),
    /// Nothing is known about the data, because the schemas can't be read now.
    #[error("{0}")]
    Unreachable(String),
    /// A tool's user may not read the schema, which ends the tool.
    #[error("{0}")]
    Denied(String),
}

impl From<Error> for DecodeError {
    fn from(error: Error) -> Self {
        match error {
            Error::IdNotFound(_) => Self::NotFound(error.to_string()),
            _ if error.is_unavailable() => Self::Unreachable(error.to_string()),
            _ => Self::Undecodable(error.to_string()),
        }
    }
}

impl From<RemoteError> for DecodeError {
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::Rejected { code: 40401..=40403, message } => Self::NotFound(message),
            RemoteError::Rejected { code: 401 | 403 | 40100..=40399, message }
            | RemoteError::Unexpected { status: 401 | 403, body: message } => {
                Self::Denied(format!("the schema registry denies access: {message:.300}"))
            }
            other => Self::Unreachable(format!("the schema registry: {other}")),
        }
    }
}

#[derive(Debug)]
pub struct Resolved {
    /// The schema's id; -1 if another schema registry was given a GUID, and doesn't tell the id.
    pub id: i32,
    pub context: String,
    pub schema: Arc<Schema>,
    /// Why the id may mean another schema.
    pub ambiguity: Option<String>,
}

pub enum Source {
    /// A server's store, read with one user's rights.
    Store(Store, Arc<dyn Rights>),
    /// A tool's store. The tool asks the brokers instead if it may not read the topic.
    Cluster(Store, Brokers),
    Remote(Remote),
}

pub struct Brokers {
    cluster: Cluster,
    have_responded: AtomicBool,
    /// Whether the user can't read `_schemas`, and the brokers serve schemas instead.
    are_needed: OnceCell<bool>,
}

impl Brokers {
    /// Whether to leave `_schemas` alone, because trying it would only leave a denial in the audit log.
    async fn are_preferred(&self) -> bool {
        let are_needed = async || {
            let admin = Admin::new(self.cluster.clone());
            admin.lacks_on_topic(&TopicName::from(TOPIC), Operation::Read).await
                && matches!(tagged::get(&self.cluster, "/schemas/types").await, Ok(Some(_)))
        };
        self.have_responded.load(Relaxed) || *self.are_needed.get_or_init(are_needed).await
    }
}

impl Source {
    pub fn of(cluster: &Cluster) -> Self {
        let brokers =
            Brokers { cluster: cluster.clone(), have_responded: false.into(), are_needed: OnceCell::new() };
        Self::Cluster(Store::of(cluster), brokers)
    }

    /// The schema of an id in a record of the topic of `subject`, or without one the subject's latest.
    pub async fn fetch(&self, subject: &str, id: Option<(SchemaId, Usage)>) -> Result<Resolved, DecodeError> {
        let api = match self {
            Self::Store(store, rights) => return Ok(stored(store, subject, id, &**rights).await?),
            Self::Cluster(_, brokers) if brokers.are_preferred().await => Api::Brokers(brokers),
            // This store reads `_schemas` as the tool's user, who sees every schema if that succeeds.
            Self::Cluster(store, brokers) => match stored(store, subject, id, &Unrestricted).await {
                Err(Error::TopicDenied(_)) => Api::Brokers(brokers),
                outcome => return Ok(outcome?),
            },
            Self::Remote(remote) => Api::Remote(remote),
        };

        let name = path_segment(subject);
        let (json, ambiguity) = match id {
            None => (api.get(&format!("/subjects/{name}/versions/latest")).await?, None),
            Some((SchemaId::Guid(guid), _)) => {
                (api.get(&format!("/schemas/guids/{guid}?subject={name}")).await?, None)
            }
            Some((SchemaId::Id(id), usage)) => api.by_id(id, subject, usage).await?,
        };

        let ambiguity = match (ambiguity, self, json.subject.as_deref()) {
            (None, Self::Cluster(store, _), Some(found)) => {
                ambiguity_by_prefix(store, id, found, subject).await?.map(str::to_owned)
            }
            (ambiguity, ..) => ambiguity,
        };

        let context = subject::context(json.subject.as_deref().unwrap_or(subject)).to_owned();
        let stored = Stored::new(&context, json).map_err(Error::from)?;
        Ok(Resolved { id: stored.id, context, schema: Arc::new(api.parse(&stored).await?), ambiguity })
    }
}

async fn stored(
    store: &Store,
    subject: &str,
    id: Option<(SchemaId, Usage)>,
    rights: &dyn Rights,
) -> Result<Resolved, Error> {
    let (version, ambiguity) = match id {
        Some((id, usage)) => {
            store.resolve(Lookup { usage: Some(usage), ..Lookup::new(id, subject) }, rights).await?
        }
        None => (store.latest(subject, rights).await?, None),
    };

    let ambiguity = match ambiguity {
        None => ambiguity_by_prefix(store, id, &version.subject, subject).await?,
        ambiguity => ambiguity,
    };

    let id = version.schema.id;
    let context = version.schema.context.clone();
    let schema = store.compute(store.state(), move |view| (view.parsed)(&version.schema)).await?;
    Ok(Resolved { id, context, schema, ambiguity: ambiguity.map(str::to_owned) })
}

/// Judges an id that a cluster's own registry has `found` under the topic's name without a mirror's prefix.
/// Where the cluster has a topic of that name, the subject belongs to that topic, and not to the copy.
async fn ambiguity_by_prefix(
    store: &Store,
    id: Option<(SchemaId, Usage)>,
    found: &str,
    own: &str,
) -> Result<Option<&'static str>, Error> {
    let (Some((SchemaId::Id(_), _)), Some(topic)) = (id, unprefixed_topic(found, own)) else {
        return Ok(None);
    };

    let is_of_other_topic = store.may_have_topic(&TopicName::from(topic)).await?;
    Ok(is_of_other_topic.then_some(OF_OTHER_TOPIC))
}

/// A way to Confluent's API.
enum Api<'a> {
    Brokers(&'a Brokers),
    Remote(&'a Remote),
}

impl Api<'_> {
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, DecodeError> {
        let Brokers { cluster, have_responded, .. } = match self {
            Self::Remote(remote) => return Ok(remote.get(path).await?),
            Self::Brokers(brokers) => brokers,
        };

        match tagged::get(cluster, path).await {
            Ok(Some(response)) => {
                have_responded.store(true, Relaxed);
                Ok(parse_response(response)?)
            }
            Ok(None) if have_responded.load(Relaxed) => {
                Err(DecodeError::Unreachable("no broker serves schemas now".into()))
            }
            Ok(None) => Err(DecodeError::Denied(
                "you may not read the topic _schemas, and these brokers don't serve schemas on Kafka's \
                 port: use --schema-registry https://USER:PASSWORD@HOST:PORT"
                    .into(),
            )),
            Err(error) => Err(DecodeError::Unreachable(error.to_string())),
        }
    }

    async fn by_id(
        &self,
        id: i32,
        subject: &str,
        usage: Usage,
    ) -> Result<(NewSchema, Option<String>), DecodeError> {
        #[derive(Deserialize)]
        struct Found {
            #[serde(flatten)]
            json: NewSchema,
            /// Absent if the server doesn't know `usage`.
            #[serde(rename = "doubts")]
            ambiguities: Option<Vec<String>>,
        }

        let mut query = format!("subject={}&usage={usage}", path_segment(subject));
        let Found { json, ambiguities } = match self.get(&format!("/schemas/ids/{id}?{query}")).await {
            // Some schema registries take the subject for a condition.
            Err(DecodeError::NotFound(_)) if matches!(self, Self::Remote(_)) => {
                query.clear();
                match self.get(&format!("/schemas/ids/{id}")).await {
                    // The key's own subject lacks the id, so its bytes may only look like one. A denial would
                    // end the tool; this way the key stays undecoded.
                    Err(DecodeError::Denied(why)) if usage == Usage::Key => {
                        return Err(DecodeError::NotFound(why));
                    }
                    found => found?,
                }
            }
            found => found?,
        };

        let ambiguity = match ambiguities {
            Some(mut ambiguities) => ambiguities.pop(),
            None => match self.ambiguity_by_subjects(id, subject, usage, &query).await {
                // Not every schema registry lists an id's subjects, and these bytes are surely an id.
                Err(_) if usage == Usage::Framed => None,
                ambiguity => ambiguity?,
            },
        };
        Ok((NewSchema { id: Some(id), ..json }, ambiguity))
    }

    /// Judges an id by its subjects, for a server that doesn't know Loggos' parameter `usage`.
    async fn ambiguity_by_subjects(
        &self,
        id: i32,
        subject: &str,
        usage: Usage,
        query: &str,
    ) -> Result<Option<String>, DecodeError> {
        #[derive(Deserialize)]
        struct Version {
            subject: String,
        }

        let versions: Vec<Version> =
            self.get(&format!("/schemas/ids/{id}/versions?deleted=true&{query}")).await?;

        // The subjects share one schema, so any common GUID will do.
        let candidates: Vec<_> =
            versions.iter().map(|one| (subject::split(&one.subject).1, Guid([0; 16]))).collect();
        let (_, ambiguity) =
            choose(&candidates, subject, usage).ok_or(Error::IdNotFound(SchemaId::Id(id)))?;
        Ok(ambiguity.map(str::to_owned))
    }

    /// Fetches all that a schema refers to, and parses it.
    async fn parse(&self, stored: &Stored) -> Result<Schema, DecodeError> {
        let mut state = Catalog::default();
        for _ in 0..=REFERENCED_SCHEMAS {
            let Some(Error::MissingReference(subject, version)) = state.dependencies(stored).err() else {
                break;
            };

            // The URL may have a context of its own.
            let default =
                if subject::context(&subject).is_empty() && !stored.context.is_empty() { ":.:" } else { "" };
            let path =
                format!("/subjects/{default}{}/versions/{version}?deleted=true", path_segment(&subject));
            if state.insert_json(&subject, version, self.get(&path).await?).is_none() {
                break;
            }
        }

        Ok(register::parse(&state, stored, Strictness::Lenient)?)
    }
}
