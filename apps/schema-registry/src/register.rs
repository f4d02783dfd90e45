//! Finds a schema in a subject, checks its compatibility, and gives it an id and a version. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_protocol::acl::Operation;
use loggos_schema::{Format, ParseError, Referenced, Schema, SchemaId, Strictness};
use serde_json::Value;

use crate::change::{Decision, entry_of, writable_mode};
use crate::error::Error;
use crate::model::{Mode, NewSchema, Stored, Version};
use crate::rights::{Permission, Rights};
use crate::state::{Selector, State};
use crate::subject;

/// The memory of all versions.
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// A schema's references, metadata and rules.
const EXTRA_BYTES_MAX: usize = 256 << 10;
/// The most incompatibilities in a response.
const MESSAGES_MAX: usize = 20;

/// Parses a schema with its references. The second result is the size of all their texts.
pub fn parse(state: &State, schema: &Stored, strictness: Strictness) -> Result<(Schema, usize), Error> {
    let dependencies = state.dependencies(schema)?;
    let referenced: Vec<_> =
        dependencies.iter().map(|&(name, one)| Referenced { name, text: &one.text }).collect();
    let bytes = schema.text.len() + referenced.iter().map(|one| one.text.len()).sum::<usize>();
    Ok((Schema::parse(schema.format, &schema.text, &referenced, strictness)?, bytes))
}

/// A state with its parsed schemas.
pub struct View<'a> {
    pub state: &'a State,
    /// It fails with `Unavailable` once the request's time is up.
    pub parsed: &'a dyn Fn(&Stored) -> Result<Arc<Schema>, Error>,
}

/// A request about a schema in a subject.
pub struct Request {
    subject: String,
    schema: Stored,
    version: Option<i32>,
    normalize: bool,
}

/// The request's schema as it would be stored.
struct Candidate {
    stored: Stored,
    parsed: Schema,
}

impl Request {
    /// Checks that the caller may describe the subject and read the references, and resolves `latest` among
    /// these.
    pub fn new(
        state: &State,
        subject: &str,
        json: NewSchema,
        normalize: bool,
        rights: &dyn Rights,
    ) -> Result<Self, Error> {
        Permission::describe(subject).require(rights)?;
        let version = json.version.filter(|version| *version > 0);
        let mut schema = Stored::new(subject::context(subject), NewSchema { guid: None, ..json })?;
        if schema.text.trim().is_empty() {
            return Err(ParseError::Invalid("the request has no \"schema\"".to_owned()).into());
        } else if !schema.metadata.iter().chain(&schema.rule_set).all(Value::is_object) {
            return Err(Error::BadRequest("metadata and ruleSet must be objects".to_owned()));
        } else if schema.size() - schema.text.len() > EXTRA_BYTES_MAX {
            return Err(Error::TooLarge("The schema's references, metadata and rules exceed 256 KiB"));
        }
        for reference in &mut schema.references {
            let target = subject::qualify(&schema.context, &reference.subject);
            let selector =
                if reference.version == -1 { Selector::Latest } else { Selector::Number(reference.version) };
            reference.version =
                match state.select_for(&target, selector, selector != Selector::Latest, rights) {
                    Ok(found) => found.version,
                    Err(denied @ Error::Denied(_)) => return Err(denied),
                    Err(_) => return Err(Error::MissingReference(target, reference.version)),
                };
        }
        let normalize = normalize || state.config(subject).normalize == Some(true);
        Ok(Self { subject: subject.to_owned(), schema, version, normalize })
    }

    /// Whether it is Protobuf's descriptor in base64, which has lost the comments and the order of its file.
    fn is_descriptor(&self) -> bool {
        self.schema.format == Format::Protobuf && !self.schema.text.trim().contains([' ', ';', '{'])
    }

    fn candidate(&self, state: &State, strictness: Strictness) -> Result<Candidate, Error> {
        let (parsed, _) = parse(state, &self.schema, strictness)?;
        let text = if self.normalize { parsed.normalized() } else { parsed.text().to_owned() };
        let mut stored = Stored { text, ..self.schema.clone() };
        if self.normalize {
            stored.references.sort();
        }
        Ok(Candidate { stored, parsed })
    }

    /// The subject's versions that may be this schema, the newest first. A request without metadata or rules
    /// matches any.
    fn alike<'a>(&self, state: &'a State, with_deleted: bool) -> Vec<&'a Version> {
        let own = &self.schema;
        let agrees = |own: &Option<Value>, other: &Option<Value>| {
            own.is_none() || pruned(own.as_ref()) == pruned(other.as_ref())
        };
        let references = |schema: &Stored| -> BTreeSet<_> {
            schema.references.iter().map(|one| one.name.clone()).zip(schema.targets()).collect()
        };
        let own_references = references(own);
        let is_alike = |other: &Stored| {
            own.format == other.format
                && own_references == references(other)
                && agrees(&own.metadata, &other.metadata)
                && agrees(&own.rule_set, &other.rule_set)
        };
        state
            .versions(&self.subject)
            .rev()
            .filter(|one| (with_deleted || !one.is_deleted) && is_alike(&one.schema))
            .collect()
    }

    /// The version that is this schema. Stored texts are also compared as they print today, since another
    /// schema registry may have printed them; with `by_normal_form`, also after normalizing.
    fn find<'a>(
        &self,
        view: &View<'a>,
        with_deleted: bool,
        by_normal_form: bool,
    ) -> Result<Option<&'a Version>, Error> {
        let mut alike = self.alike(view.state, with_deleted);
        alike.retain(|one| self.version.is_none_or(|version| version == one.version));
        let with_text = |text: &str| alike.iter().copied().find(|one| one.schema.text == text);
        if let Some(found) = with_text(&self.schema.text) {
            return Ok(Some(found));
        } else if alike.is_empty() {
            return Ok(None);
        }
        let Candidate { stored, parsed } = self.candidate(view.state, Strictness::Lenient)?;
        if let Some(found) = with_text(&stored.text) {
            return Ok(Some(found));
        }
        for one in alike {
            match (view.parsed)(&one.schema) {
                Ok(other) if other.text() == parsed.text() => return Ok(Some(one)),
                Ok(other) if by_normal_form && other.is_equivalent(&parsed) => return Ok(Some(one)),
                Err(error) if error.is_unavailable() => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    pub fn look_up(&self, view: &View<'_>, with_deleted: bool) -> Result<Version, Error> {
        view.state.select(&self.subject, Selector::Latest, with_deleted)?;
        self.find(view, with_deleted, true)?.cloned().ok_or(Error::SchemaNotFound)
    }

    /// Why the schema doesn't suit one version, or without one those that a registration is checked against.
    pub fn check(&self, view: &View<'_>, selector: Option<Selector>) -> Result<Vec<String>, Error> {
        let only =
            match selector.map(|selector| (selector, view.state.select(&self.subject, selector, false))) {
                // Any schema may be the first.
                None | Some((Selector::Latest, Err(_))) => None,
                Some((Selector::Number(number), Err(_))) => return Err(Error::VersionNotFound(number)),
                Some((_, Ok(version))) => Some(version),
            };
        self.incompatibilities(view, &self.candidate(view.state, Strictness::Strict)?.parsed, only)
    }

    fn incompatibilities(
        &self,
        view: &View<'_>,
        new: &Schema,
        only: Option<&Version>,
    ) -> Result<Vec<String>, Error> {
        let config = view.state.config(&self.subject);
        let (level, policy) =
            (config.compatibility_level.unwrap_or_default(), config.compatibility_policy.unwrap_or_default());
        let live = view.state.versions(&self.subject).rev().filter(|one| !one.is_deleted);
        let against: Vec<&Version> = match only {
            _ if !level.is_backward() && !level.is_forward() => Vec::new(),
            Some(version) => vec![version],
            None => live.take(if level.is_transitive() { usize::MAX } else { 1 }).collect(),
        };
        for version in against {
            let (old, number, mut messages) = ((view.parsed)(&version.schema)?, version.version, Vec::new());
            if level.is_backward() {
                let found = new.incompatibilities(&old, policy)?.into_iter();
                messages
                    .extend(found.map(|why| format!("the new schema can't read version {number}: {why}")));
            }
            if level.is_forward() {
                let found = old.incompatibilities(new, policy)?.into_iter();
                messages
                    .extend(found.map(|why| format!("version {number} can't read the new schema: {why}")));
            }
            if !messages.is_empty() {
                messages.truncate(MESSAGES_MAX);
                messages.push(format!("the compatibility level is {level}"));
                return Ok(messages);
            }
        }
        Ok(Vec::new())
    }

    /// Adds a version, unless the subject has this schema.
    pub fn register(&self, view: &View<'_>) -> Result<Decision<Version>, Error> {
        let (state, subject, given_id) = (view.state, self.subject.as_str(), self.schema.id);
        if !subject::is_valid(subject) {
            return Err(Error::InvalidSubject);
        }
        let existing = self.find(view, false, self.normalize || self.is_descriptor())?;
        if let Some(existing) = existing.filter(|one| given_id < 0 || one.schema.id == given_id) {
            return Ok(Decision::new(existing.clone(), Vec::new()));
        }
        let exhausted = || Error::TooLarge("No version number or id is left");
        let next = state.versions(subject).next_back().map_or(Some(1), |last| last.version.checked_add(1));
        let version = self.version.or(next).ok_or_else(exhausted)?;
        let (schema, needs) = match (writable_mode(state, subject)?, given_id >= 0) {
            (Mode::Import, true) => (self.imported(state, version)?, Permission::ALTER_CLUSTER),
            (Mode::Import, false) => {
                return Err(Error::NotPermitted(format!(
                    "Subject '{subject}' is in import mode, which needs an id"
                )));
            }
            (_, true) => {
                return Err(Error::NotPermitted(format!("Subject '{subject}' is not in import mode")));
            }
            _ if Some(version) != next => {
                return Err(Error::NotNextVersion(version, next.ok_or_else(exhausted)?));
            }
            _ => {
                let schema = self.checked(view)?;
                let same =
                    state.with_id("", SchemaId::Guid(schema.guid)).find(|one| one.schema.is_same(&schema));
                let unused =
                    state.greatest_ids.get(&schema.context).map_or(Some(1), |id| id.max(&0).checked_add(1));
                let id = same.map(|one| one.schema.id).or(unused).ok_or_else(exhausted)?;
                (Stored { id, ..schema }, Permission::on(Operation::Write, subject))
            }
        };
        // The GUID's input has no separators, so metadata can complete another schema's text and take its
        // records.
        if state.with_id("", SchemaId::Guid(schema.guid)).any(|one| one.schema.text != schema.text) {
            return Err(Error::NotPermitted(format!("Another schema has the GUID {}", schema.guid)));
        }
        if state.bytes + schema.size() > TOTAL_BYTES_MAX {
            return Err(Error::TooLarge(
                "All schemas together would exceed 256 MiB; delete some permanently",
            ));
        }
        let outcome =
            Version { subject: subject.to_owned(), version, is_deleted: false, schema: Arc::new(schema) };
        Ok(Decision { entries: vec![entry_of(&outcome)], outcome, needs: Some(needs) })
    }

    /// The schema to store, if it is valid and compatible.
    fn checked(&self, view: &View<'_>) -> Result<Stored, Error> {
        let Candidate { mut stored, parsed } = self.candidate(view.state, Strictness::Strict)?;
        let is_deleted = |(subject, number): &(String, i32)| {
            view.state.get(subject, *number).is_none_or(|one| one.is_deleted)
        };
        if let Some((subject, number)) = stored.targets().find(is_deleted) {
            return Err(Error::MissingReference(subject, number));
        }
        let messages = self.incompatibilities(view, &parsed, None)?;
        if !messages.is_empty() {
            return Err(Error::Incompatible(self.subject.clone(), messages));
        }
        // Rules may encrypt fields, so a serializer that doesn't know them must not drop them.
        if let Ok(latest) = view.state.select(&self.subject, Selector::Latest, false) {
            stored.metadata = stored.metadata.or_else(|| latest.schema.metadata.clone());
            stored.rule_set = stored.rule_set.or_else(|| latest.schema.rule_set.clone());
        }
        Ok(Stored { guid: stored.fingerprint(), ..stored })
    }

    /// The schema with its text as it is, and so with its GUID, if its id and version are free.
    fn imported(&self, state: &State, version: i32) -> Result<Stored, Error> {
        let (parsed, _) = parse(state, &self.schema, Strictness::Lenient)?;
        let text = if self.is_descriptor() { parsed.text() } else { &self.schema.text };
        let stored = Stored { text: text.to_owned(), ..self.schema.clone() };
        let stored = Stored { guid: stored.fingerprint(), ..stored };
        let differs = |one: &Version| one.schema.id != stored.id || !one.schema.is_same(&stored);
        if state.with_id(&stored.context, SchemaId::Id(stored.id)).any(differs) {
            Err(Error::NotPermitted(format!("Overwrite new schema with id {} is not permitted", stored.id)))
        } else if state.get(&self.subject, version).is_some_and(differs) {
            Err(Error::NotPermitted(format!(
                "Version {version} of subject '{}' is another schema",
                self.subject
            )))
        } else {
            Ok(stored)
        }
    }
}

/// Metadata or rules without the fields that one client leaves out and another sends empty.
fn pruned(value: Option<&Value>) -> Option<Value> {
    let value: Value = match value? {
        Value::Null | Value::Bool(false) => return None,
        Value::Array(items) => items.iter().filter_map(|item| pruned(Some(item))).collect(),
        Value::Object(fields) => {
            fields.iter().filter_map(|(name, field)| Some((name, pruned(Some(field))?))).collect()
        }
        other => other.clone(),
    };
    let is_empty =
        value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(|map| map.is_empty());
    (!is_empty).then_some(value)
}
