//! Finds the schemas of a partition's records, and their columns in the open file.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_protocol::batch::Record;
use loggos_protocol::ids::TopicName;
use loggos_schema::{DecodeError as Invalid, Format, SchemaId, Shape};
use loggos_schema_registry::{DecodeError, Part, Resolver};

use crate::column_tree::{Root, Tree};
use crate::row::{Found, Plans};

/// Schemas whose plans are kept.
const KNOWN_SCHEMAS: usize = 1_000;

/// Why a record can't go into the open file yet.
pub enum Obstacle {
    Unreachable(String),
    Denied(String),
    NeedsColumns(Box<Root>),
}

/// A part, and its schema's id and message indexes, which a key that is plain text lacks.
type Key = (usize, Option<SchemaId>, Vec<u32>);

pub struct Decoder {
    resolver: Resolver,
    topic: TopicName,
    /// The columns of the open file; `None` for JSON lines.
    tree: Option<Arc<Tree>>,
    /// `None` if the columns are missing and stay so.
    plans: BTreeMap<Key, Option<Plans>>,
}

impl Decoder {
    pub const fn new(resolver: Resolver, topic: TopicName) -> Self {
        Self { resolver, topic, tree: None, plans: BTreeMap::new() }
    }

    pub const fn tree(&self) -> Option<&Arc<Tree>> {
        self.tree.as_ref()
    }

    pub fn set_tree(&mut self, tree: Tree) {
        self.tree = Some(Arc::new(tree));
        self.plans.clear();
    }

    /// Unless the tree `may_grow`, a part that needs new columns fails.
    pub async fn find(&mut self, record: &Record, part: Part, may_grow: bool) -> Result<Found, Obstacle> {
        let index = usize::from(part == Part::Value);
        let resolved = match self.resolver.resolve(&self.topic, record, part).await {
            Ok(Some(resolved)) => resolved,
            Ok(None) => {
                let is_text =
                    part.data(record).is_some_and(|key| str::from_utf8(key).is_ok() && !key.contains(&0));
                let root = || Ok(Root { part: index, message: String::new(), shape: Shape::Text });
                let plans =
                    if is_text { self.plans((index, None, Vec::new()), root, may_grow)?.ok() } else { None };
                return Ok(plans.map_or(Found::Untyped, Found::Text));
            }
            Err(DecodeError::NotFound(reason) | DecodeError::Undecodable(reason)) => {
                return Ok(Found::Failed(reason));
            }
            Err(DecodeError::Denied(reason)) => return Err(Obstacle::Denied(reason)),
            Err(DecodeError::Unreachable(reason)) => return Err(Obstacle::Unreachable(reason)),
        };

        let schema = &resolved.schema;
        let id = part.frame(record).and_then(Result::ok).map(|frame| frame.id);
        let indexes = match resolved.payload(record, part) {
            Ok(payload) => payload.indexes,
            Err(error) => return Ok(Found::Failed(error.to_string())),
        };
        let root = || {
            let message =
                if schema.format() == Format::Protobuf { schema.record_name(&indexes) } else { None };
            Ok(Root { part: index, message: message.unwrap_or_default(), shape: schema.shape(&indexes)? })
        };
        Ok(match self.plans((index, id, indexes.clone()), root, may_grow)? {
            Ok(plans) => Found::Schema(resolved, plans),
            Err(error) => Found::Failed(error.to_string()),
        })
    }

    fn plans(
        &mut self,
        key: Key,
        root: impl FnOnce() -> Result<Root, Invalid>,
        may_grow: bool,
    ) -> Result<Result<Plans, Invalid>, Obstacle> {
        let Some(tree) = &self.tree else { return Ok(Ok(Plans::default())) };
        let no_columns = || Invalid::Invalid("the file has no columns for its schema".into());
        if let Some(known) = self.plans.get(&key) {
            return Ok(known.clone().ok_or_else(no_columns));
        }

        let root = match root() {
            Ok(root) => root,
            Err(error) => return Ok(Err(error)),
        };
        let plans = tree.plan(&root).map(Plans::from);
        if plans.is_none() && may_grow && tree.grown(&root).is_some() {
            return Err(Obstacle::NeedsColumns(Box::new(root)));
        }

        if self.plans.len() == KNOWN_SCHEMAS {
            self.plans.clear();
        }
        self.plans.insert(key, plans.clone());
        Ok(plans.ok_or_else(no_columns))
    }
}
