//! Finds a schema in a subject, checks its compatibility, and gives it an id and a version. Pure.
//!
//! Two brokers never give one id or version to different schemas: the store appends a decision only at the
//! offset where its state ended, and otherwise decides again. The store also checks the right that a decision
//! `needs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_protocol::acl::Operation;
use loggos_schema::limits::SCHEMA_BYTES;
use loggos_schema::{Format, Identity, ParseError, Referenced, Schema, SchemaId, Strictness, outline};
use serde_json::Value;

use crate::change::{Decision, entry_of, writable_mode};
use crate::contract;
use crate::error::Error;
use crate::model::{Mode, NewSchema, Stored, Version, pruned};
use crate::rights::{Permission, Rights};
use crate::state::{Catalog, Selector};
use crate::subject;

/// The memory of all versions.
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// The memory of one subject's versions, so that a loop of registrations leaves room for other subjects.
const SUBJECT_BYTES_MAX: usize = 64 << 20;
/// A schema's references, metadata and rules.
const EXTRA_BYTES_MAX: usize = 256 << 10;
/// The most incompatibilities in a response.
const MESSAGES_MAX: usize = 20;

/// Parses a schema with its references.
pub fn parse(state: &Catalog, schema: &Stored, strictness: Strictness) -> Result<Schema, Error> {
    let dependencies = state.dependencies(schema)?;
    let referenced: Vec<_> =
        dependencies.iter().map(|&(name, one)| Referenced { name, text: &one.text }).collect();
    Ok(Schema::parse(schema.format, &schema.text, &referenced, strictness)?)
}

fn require_text(schema: &Stored) -> Result<(), Error> {
    if schema.text.trim().is_empty() {
        return Err(ParseError::Invalid("the request has no \"schema\"".to_owned()).into());
    }
    Ok(())
}

/// A state with its parsed schemas.
pub struct View<'a> {
    pub state: &'a Catalog,
    pub parsed: &'a dyn Fn(&Stored) -> Result<Arc<Schema>, Error>,
    /// It fails with `Unavailable` once the request's time is up, as does `parsed`.
    pub in_time: &'a dyn Fn() -> Result<(), Error>,
}

impl View<'_> {
    /// The first version whose identity matches. Each text is parsed once at most, and not kept.
    fn find<'a>(
        &self,
        versions: &[&'a Version],
        matches: &dyn Fn(&Identity) -> bool,
    ) -> Result<Option<&'a Version>, Error> {
        for one in versions {
            let known = &one.schema.hashes.identity;
            if known.get().is_none() {
                (self.in_time)()?;
                match parse(self.state, &one.schema, Strictness::Lenient) {
                    // An import may still bring the reference, so this failure is not remembered.
                    Err(Error::MissingReference(..)) => {}
                    parsed => _ = known.set(parsed.ok().map(|parsed| parsed.identity())),
                }
            }

            if known.get().and_then(Option::as_ref).is_some_and(matches) {
                return Ok(Some(one));
            }
        }
        Ok(None)
    }
}

/// What counts as the same schema; each includes those before it.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Sameness {
    /// Any spelling of one schema.
    Canonical,
    /// Also ignores what `normalize=true` changes.
    Normal,
    /// A file and its descriptor, although their nested messages may have other indexes. A registration
    /// rather gives the descriptor a version of its own, by which every client reads such records right.
    Compiled,
}

/// A request about a schema in a subject.
#[derive(Clone)]
pub struct Request {
    subject: String,
    schema: Stored,
    version: Option<i32>,
    /// Whether a registration must leave the schema as the subject's latest, as `"version": -1` asks.
    must_be_latest: bool,
    normalize: bool,
    rights: Arc<dyn Rights>,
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
        state: &Catalog,
        subject: &str,
        json: NewSchema,
        normalize: bool,
        rights: Arc<dyn Rights>,
    ) -> Result<Self, Error> {
        Permission::describe(subject).require(&*rights)?;

        let version = json.version.filter(|version| *version > 0);
        let must_be_latest = json.version == Some(-1);
        let mut schema = Stored::new(subject::context(subject), NewSchema { guid: None, ..json })?;
        if schema.metadata.is_none() && schema.rule_set.is_none() {
            require_text(&schema)?;
        }
        // The new version gets its own number, so a repeat with the given one would not find it.
        if must_be_latest && schema.id < 0 {
            schema.metadata = contract::without_version(schema.metadata.as_ref());
        }
        if !schema.metadata.iter().chain(&schema.rule_set).all(Value::is_object) {
            return Err(Error::BadRequest("metadata and ruleSet must be objects".to_owned()));
        }
        if schema.size() - schema.text.len() > EXTRA_BYTES_MAX {
            return Err(Error::TooLarge("The schema's references, metadata and rules exceed 256 KiB"));
        }

        for reference in &mut schema.references {
            let target = subject::qualify(&schema.context, &reference.subject);
            let selector =
                if reference.version == -1 { Selector::Latest } else { Selector::Number(reference.version) };
            let with_deleted = selector != Selector::Latest;
            reference.version = match state.select_for(&target, selector, with_deleted, &*rights) {
                Ok(found) => found.version,
                Err(denied @ Error::Denied(_)) => return Err(denied),
                Err(_) => return Err(Error::MissingReference(target, reference.version)),
            };
        }

        let normalize = normalize || state.config(subject).normalize == Some(true);
        Ok(Self { subject: subject.to_owned(), schema, version, must_be_latest, normalize, rights })
    }

    /// A request that has only metadata or rules, with all else from the subject's latest version.
    fn completed(&self, state: &Catalog) -> Result<Self, Error> {
        let mut request = self.clone();
        if state.mode(&self.subject) != Mode::Import
            && let Ok(latest) = state.select(&self.subject, Selector::Latest, false)
        {
            let Stored { id, metadata, rule_set, .. } = request.schema;
            let latest = Stored::clone(&latest.schema);
            let metadata = metadata.or_else(|| contract::without_version(latest.metadata.as_ref()));
            request.schema = Stored { id, metadata, rule_set: rule_set.or(latest.rule_set), ..latest };
        }

        require_text(&request.schema)?;
        Ok(request)
    }

    /// Whether it is Protobuf's descriptor in base64, which has lost the comments and the order of its file.
    fn is_descriptor(&self) -> bool {
        self.schema.format == Format::Protobuf && !self.schema.text.trim().contains([' ', ';', '{'])
    }

    fn candidate(&self, state: &Catalog, strictness: Strictness) -> Result<Candidate, Error> {
        let parsed = parse(state, &self.schema, strictness)?;
        let text = if self.normalize { parsed.normalized() } else { parsed.text().to_owned() };
        let mut stored = Stored { text, ..self.schema.clone() };
        if self.normalize {
            stored.references.sort();
        }
        Ok(Candidate { stored, parsed })
    }

    /// The candidate for a new version.
    fn validated(&self, state: &Catalog) -> Result<Candidate, Error> {
        if state.config(&self.subject).validate_new_schemas != Some(false) {
            return self.candidate(state, Strictness::Strict);
        }

        let candidate = self.candidate(state, Strictness::Lenient)?;
        if candidate.stored.text.len() > SCHEMA_BYTES {
            Err(ParseError::TooLarge.into())
        } else {
            Ok(candidate)
        }
    }

    /// The subject's versions that may be this schema, the newest first. A request without metadata or rules
    /// matches any, and an Avro schema without references may have them inlined.
    fn alike<'a>(&self, state: &'a Catalog, with_deleted: bool) -> Vec<&'a Version> {
        let own = &self.schema;
        let references = |schema: &Stored| -> BTreeSet<_> {
            schema.references.iter().map(|one| one.name.clone()).zip(schema.targets()).collect()
        };
        let own_references = references(own);
        let may_be_inlined = own.format == Format::Avro && own_references.is_empty();
        let is_alike = |Version { version, schema: other, .. }: &Version| {
            own.format == other.format
                && (may_be_inlined || own_references == references(other))
                && own
                    .metadata
                    .as_ref()
                    .is_none_or(|own| contract::finds(own, other.metadata.as_ref(), *version))
                && (own.rule_set.is_none()
                    || pruned(own.rule_set.as_ref()) == pruned(other.rule_set.as_ref()))
        };

        state
            .versions(&self.subject)
            .rev()
            .filter(|one| (with_deleted || !one.is_deleted) && is_alike(one))
            .collect()
    }

    /// The version that is this schema, of those that `alike` has listed. An equal text wins, since two
    /// spellings may have an id each already.
    fn find<'a>(
        &self,
        view: &View<'a>,
        mut alike: Vec<&'a Version>,
        sameness: Sameness,
    ) -> Result<Option<&'a Version>, Error> {
        alike.retain(|one| self.version.is_none_or(|version| version == one.version));
        let (alike, with_references): (Vec<_>, Vec<_>) = alike
            .into_iter()
            .partition(|one| one.schema.references.is_empty() == self.schema.references.is_empty());

        let with_text = |text: &str| alike.iter().copied().find(|one| one.schema.text == text);
        if let Some(found) = with_text(&self.schema.text) {
            return Ok(Some(found));
        }
        if alike.is_empty() && with_references.is_empty() {
            return Ok(None);
        }

        let Candidate { stored, parsed } = match self.candidate(view.state, Strictness::Lenient) {
            // A text that lacks its references has not inlined them.
            Err(Error::InvalidSchema(_)) if alike.is_empty() => return Ok(None),
            candidate => candidate?,
        };
        if let Some(found) = with_text(&stored.text) {
            return Ok(Some(found));
        }

        let own = parsed.identity();
        for step in [Sameness::Canonical, Sameness::Normal, Sameness::Compiled]
            .into_iter()
            .filter(|step| *step <= sameness)
        {
            let found = view.find(&alike, &|other| match step {
                Sameness::Canonical => other.canonical == own.canonical,
                Sameness::Normal => other.normal == own.normal,
                Sameness::Compiled => other.compiled == own.normal,
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }

        view.find(&with_references, &|other| other.resolved == Some(own.normal))
    }

    /// The version, in any subject of the context, whose id and text a new one shares.
    fn equal<'a>(&self, view: &View<'a>, new: &Candidate) -> Result<Option<&'a Version>, Error> {
        let state = view.state;
        let own = &new.stored;
        let same = state.with_id("", SchemaId::Guid(own.guid)).find(|one| one.schema.is_same(own));
        // The other formats are stored in their canonical form.
        if same.is_some() || own.format != Format::Protobuf {
            return Ok(same);
        }

        let own_outline = outline(&own.text);
        let identity = new.parsed.identity();
        let is_alike = |other: &Stored| {
            (own.format, &own.context, &own.references) == (other.format, &other.context, &other.references)
                && (&own.metadata, &own.rule_set) == (&other.metadata, &other.rule_set)
                && *other.hashes.outline.get_or_init(|| outline(&other.text)) == own_outline
        };
        // Sharing another team's text would disclose its comments.
        let alike = state.all().filter(|one| is_alike(&one.schema) && state.may_read(one, &*self.rights));
        view.find(&alike.collect::<Vec<_>>(), &|other| other.canonical == identity.canonical)
    }

    pub fn look_up(&self, view: &View<'_>, with_deleted: bool) -> Result<Version, Error> {
        require_text(&self.schema)?;
        view.state.select(&self.subject, Selector::Latest, with_deleted)?;

        let alike = self.alike(view.state, with_deleted);
        self.find(view, alike, Sameness::Compiled)?.cloned().ok_or(Error::SchemaNotFound)
    }

    /// Why the schema doesn't suit one version, or without one those that a registration is checked against.
    pub fn check(&self, view: &View<'_>, selector: Option<Selector>) -> Result<Vec<String>, Error> {
        require_text(&self.schema)?;

        let mut only = None;
        if let Some(selector) = selector {
            only = view.state.select(&self.subject, selector, false).ok();
            // A missing `latest` is no error: any schema may be a subject's first.
            if only.is_none()
                && let Selector::Number(number) = selector
            {
                return Err(Error::VersionNotFound(number));
            }
        }

        self.incompatibilities(view, &self.validated(view.state)?.parsed, only)
    }

    fn incompatibilities(
        &self,
        view: &View<'_>,
        new: &Schema,
        only: Option<&Version>,
    ) -> Result<Vec<String>, Error> {
        let config = view.state.config(&self.subject);
        let level = config.compatibility_level.unwrap_or_default();
        let policy = config.compatibility_policy.unwrap_or_default();
        let live = view.state.versions(&self.subject).rev().filter(|one| !one.is_deleted);
        let against: Vec<&Version> = match only {
            _ if !level.is_backward() && !level.is_forward() => Vec::new(),
            Some(version) => vec![version],
            None => live.take(if level.is_transitive() { usize::MAX } else { 1 }).collect(),
        };

        for version in against {
            let old = (view.parsed)(&version.schema)?;
            let number = version.version;
            let mut messages = Vec::new();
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
        let state = view.state;
        let subject = self.subject.as_str();
        let given_id = self.schema.id;
        if !subject::is_valid(subject) {
            return Err(Error::InvalidSubject);
        }
        if self.schema.text.trim().is_empty() {
            return self.completed(state)?.register(view);
        }

        let mut alike = self.alike(state, false);
        if self.must_be_latest {
            let latest = state.select(subject, Selector::Latest, false).ok().map(|latest| latest.version);
            alike.retain(|one| Some(one.version) == latest);
        }

        let sameness =
            if self.normalize || self.is_descriptor() { Sameness::Normal } else { Sameness::Canonical };
        let existing = match self.find(view, alike, sameness) {
            // Only an import may give an id, and it also takes texts that can't be parsed here.
            Err(Error::InvalidSchema(_)) if given_id >= 0 => None,
            found => found?,
        };
        if let Some(existing) = existing.filter(|one| given_id < 0 || one.schema.id == given_id) {
            return Ok(Decision::unchanged(existing.clone()));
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
                let new = self.checked(view, version)?;
                let next_id = state
                    .greatest_ids
                    .get(&new.stored.context)
                    .map_or(Some(1), |id| id.max(&0).checked_add(1));
                let schema = match self.equal(view, &new)? {
                    Some(equal) => Stored::clone(&equal.schema),
                    None => Stored { id: next_id.ok_or_else(exhausted)?, ..new.stored },
                };
                (schema, Permission::on(Operation::Write, subject))
            }
        };

        // The GUID's input has no separators, so metadata can complete another schema's text and take its
        // records.
        if state.with_id("", SchemaId::Guid(schema.guid)).any(|one| one.schema.text != schema.text) {
            return Err(Error::NotPermitted(format!("Another schema has the GUID {}", schema.guid)));
        }
        if state.bytes_of(subject) + schema.size() > SUBJECT_BYTES_MAX {
            return Err(Error::TooLarge(
                "The subject's versions would exceed 64 MiB; delete some permanently",
            ));
        }
        if state.bytes + schema.size() > TOTAL_BYTES_MAX {
            return Err(Error::TooLarge(
                "All schemas together would exceed 256 MiB; delete some permanently",
            ));
        }

        let action = format!("register a schema in subject {subject}: version {version}, id {}", schema.id);
        let outcome =
            Version { subject: subject.to_owned(), version, is_deleted: false, schema: Arc::new(schema) };
        Ok(Decision { entries: vec![entry_of(&outcome)], outcome, needs: Some(needs), action })
    }

    /// The schema to store as `version`, if it is valid and compatible.
    fn checked(&self, view: &View<'_>, version: i32) -> Result<Candidate, Error> {
        let Candidate { mut stored, parsed } = self.validated(view.state)?;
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

        // A request's own number is kept, since its repeat must find this version.
        let inherits_number =
            self.schema.metadata.is_none() && contract::has_version(stored.metadata.as_ref());
        // The number gives a schema that returns an id of its own, so an id still has one version.
        if self.must_be_latest || inherits_number {
            stored.metadata = Some(contract::with_version(stored.metadata, version));
        }
        Ok(Candidate { stored: Stored { guid: stored.fingerprint(), ..stored }, parsed })
    }

    /// The schema with its text as it is, and so with its GUID, if its id and version are free.
    fn imported(&self, state: &Catalog, version: i32) -> Result<Stored, Error> {
        state.dependencies(&self.schema)?;

        // Records have the id, and other clients can read them, even if the text can't be parsed here.
        let mut stored = self.schema.clone();
        if self.is_descriptor() {
            stored.text = parse(state, &self.schema, Strictness::Lenient)?.text().to_owned();
        }
        let stored = Stored { guid: stored.fingerprint(), ..stored };

        let differs = |one: &Version| one.schema.id != stored.id || !one.schema.is_same(&stored);
        let former = state.deleted_ids.get(&(stored.context.clone(), stored.id));
        if former.is_some_and(|guid| *guid != stored.guid)
            || state.with_id(&stored.context, SchemaId::Id(stored.id)).any(differs)
        {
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
