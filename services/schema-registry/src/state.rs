//! What the records of `_schemas` add up to. A clone shares its memory. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use loggos_schema::limits::{REFERENCE_DEPTH, REFERENCED_SCHEMAS};
use loggos_schema::{Guid, ParseError, SchemaId};
use serde_json::Value;

use crate::choice::{Usage, choose};
use crate::error::Error;
use crate::model::{Config, Mode, NewSchema, Stored, Version};
use crate::record::{Entry, Key, KeyType};
use crate::rights::{Permission, Rights};
use crate::subject;

/// What a version takes in the index, besides its schema and the name of its subject.
const VERSION_BYTES: usize = 512;

/// What a version can be found by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Term {
    Subject,
    /// An id, and the context in which it is unique.
    Id(i32, String),
    Guid(Guid),
    /// The subject and version that it refers to.
    Reference(String, i32),
}

impl Term {
    fn of(context: &str, id: SchemaId) -> Self {
        match id {
            SchemaId::Id(id) => Self::Id(id, context.to_owned()),
            SchemaId::Guid(guid) => Self::Guid(guid),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selector {
    Latest,
    Number(i32),
}

/// A request for the schema of an id.
#[derive(Clone, Copy)]
pub struct Lookup<'a> {
    pub id: SchemaId,
    /// The subject that probably has it, a context, or empty.
    pub subject: &'a str,
    /// Whether only the context of `subject` counts, even if that is the default one.
    pub is_confined: bool,
    /// Present if the id is in a record of the topic of `subject`.
    pub usage: Option<Usage>,
}

impl<'a> Lookup<'a> {
    pub const fn new(id: SchemaId, subject: &'a str) -> Self {
        Self { id, subject, is_confined: false, usage: None }
    }
}

/// A version, and why it may not be the one that a record means.
pub type Resolution = (Version, Option<&'static str>);

#[derive(Clone, Default)]
pub struct Catalog {
    index: OrdMap<(Term, Arc<str>, i32), Arc<Version>>,
    /// By subject or context; the global ones are under the empty name.
    pub configs: OrdMap<String, Arc<Config>>,
    pub modes: OrdMap<String, Mode>,
    /// The greatest id that each context has ever had.
    pub greatest_ids: OrdMap<String, i32>,
    /// The schemas that permanently deleted ids have had, by context and id.
    pub deleted_ids: OrdMap<(String, i32), Guid>,
    /// The spellings of keys other than ours. Compaction keeps a record for each.
    spellings: OrdMap<Key, Arc<Vec<Bytes>>>,
    pub bytes: usize,
    /// The records that were unknown or broken.
    pub skipped: u64,
    /// The offset after the last record that was read.
    pub end: i64,
}

impl Catalog {
    pub fn apply(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) {
        let applied = key.and_then(|key| self.try_apply(key, value));
        if applied.is_none() {
            self.skipped += 1;
        }
    }

    /// Applies a record; `None` if it is unknown or broken.
    fn try_apply(&mut self, spelling: &[u8], value: Option<&[u8]>) -> Option<()> {
        let key = Key::parse(spelling)?;
        if matches!(key.keytype, KeyType::Schema | KeyType::Config | KeyType::Mode)
            && key.to_bytes() != spelling
        {
            let mut known = self.spellings.remove(&key).map(Arc::unwrap_or_clone).unwrap_or_default();
            known.retain(|known| known != spelling);
            if value.is_some() {
                known.push(Bytes::copy_from_slice(spelling));
            }
            if !known.is_empty() {
                self.spellings.insert(key.clone(), Arc::new(known));
            }
        }

        let scope = key.scope();
        let field = |name: &str| Some(serde_json::from_slice::<Value>(value?).ok()?.get_mut(name)?.take());
        let number = |name: &str| i32::try_from(field(name)?.as_i64()?).ok();
        match (key.keytype, value) {
            (KeyType::Schema, Some(value)) => {
                self.insert_json(scope, key.version?, serde_json::from_slice(value).ok()?)?
            }
            (KeyType::Schema, None) => self.remove(scope, key.version?),
            (KeyType::Config, Some(value)) => {
                let mut config: Config = serde_json::from_slice(value).ok()?;
                config.other.remove("subject");
                self.configs.insert(scope.to_owned(), Arc::new(config));
            }
            (KeyType::Config, None) => drop(self.configs.remove(scope)),
            (KeyType::Mode, Some(_)) => {
                self.modes.insert(scope.to_owned(), serde_json::from_value(field("mode")?).ok()?);
            }
            (KeyType::Mode, None) => _ = self.modes.remove(scope),
            (KeyType::DeleteSubject, Some(_)) => {
                let last = number("version")?;
                let live = self.versions(scope).filter(|one| one.version <= last && !one.is_deleted);
                for one in live.cloned().collect::<Vec<_>>() {
                    self.insert(Version { is_deleted: true, ..one });
                }
            }
            (KeyType::ClearSubject, Some(_)) => {
                for one in self.within(scope).filter(|one| one.is_deleted).cloned().collect::<Vec<_>>() {
                    self.remove(&one.subject, one.version);
                }
            }
            (KeyType::Noop, Some(_)) => {
                let context = subject::context(scope);
                let id = number("greatestId")?;
                self.note_id(context, id);
                if let Some(guid) = field("guid") {
                    self.deleted_ids.insert((context.to_owned(), id), Guid::parse(guid.as_str()?)?);
                }
            }
            (KeyType::Context, _) | (_, None) => {}
        }
        Some(())
    }

    /// Adds a version as a record or another schema registry has it; `None` if it is broken.
    pub fn insert_json(&mut self, subject: &str, version: i32, json: NewSchema) -> Option<()> {
        let context = subject::context(subject);
        let is_deleted = json.deleted.unwrap_or(false);
        // Even the id of a schema of an unknown type is taken.
        self.note_id(context, json.id?);

        let stored = Stored::new(context, json).ok().filter(|stored| !stored.text.is_empty())?;
        let same = self.with_id(context, SchemaId::Id(stored.id)).next().filter(|one| *one.schema == stored);
        let schema = same.map_or_else(|| Arc::new(stored), |one| Arc::clone(&one.schema));
        self.insert(Version { subject: subject.to_owned(), version, is_deleted, schema });
        Some(())
    }

    fn note_id(&mut self, context: &str, id: i32) {
        if self.greatest_ids.get(context).is_none_or(|greatest| *greatest < id) {
            self.greatest_ids.insert(context.to_owned(), id);
        }
    }

    fn insert(&mut self, version: Version) {
        self.remove(&version.subject, version.version);
        self.bytes += size(&version);

        let subject = Arc::<str>::from(version.subject.as_str());
        let version = Arc::new(version);
        for term in terms(&version.schema) {
            self.index.insert((term, Arc::clone(&subject), version.version), Arc::clone(&version));
        }
    }

    fn remove(&mut self, subject: &str, number: i32) {
        let Some(version) = self.get(subject, number).cloned() else { return };
        self.bytes -= size(&version);
        for term in terms(&version.schema) {
            self.index.remove(&(term, Arc::<str>::from(subject), number));
        }
    }

    /// A tombstone for each spelling of a key, so that compaction leaves no older record behind.
    pub fn tombstones(&self, key: &Key) -> Vec<Entry> {
        let others = self.spellings.get(key).into_iter().flat_map(|known| known.iter().cloned());
        others.chain([key.to_bytes()]).map(|key| Entry { key, value: None }).collect()
    }

    fn under(&self, term: Term) -> impl Iterator<Item = &Version> + use<'_> {
        let entries = self.index.range((term.clone(), Arc::<str>::from(""), i32::MIN)..);
        entries.take_while(move |(key, _)| key.0 == term).map(|(_, version)| &**version)
    }

    /// All versions, by subject and number.
    pub fn all(&self) -> impl Iterator<Item = &Version> {
        self.under(Term::Subject)
    }

    /// The versions of a subject or of a context.
    pub fn within<'a>(&'a self, scope: &'a str) -> impl Iterator<Item = &'a Version> {
        self.all().filter(move |one| one.subject == scope || one.schema.context == scope)
    }

    /// A subject's versions in order, with the soft-deleted ones.
    pub fn versions<'a>(&'a self, subject: &str) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        let key = |number: i32| (Term::Subject, Arc::<str>::from(subject), number);
        self.index.range(key(i32::MIN)..=key(i32::MAX)).map(|(_, version)| &**version)
    }

    /// A subject's part of `bytes`.
    pub fn bytes_of(&self, subject: &str) -> usize {
        self.versions(subject).map(size).sum()
    }

    pub fn get(&self, subject: &str, number: i32) -> Option<&Version> {
        self.index.get(&(Term::Subject, Arc::<str>::from(subject), number)).map(|version| &**version)
    }

    pub fn select(&self, subject: &str, selector: Selector, with_deleted: bool) -> Result<&Version, Error> {
        let counts = |one: &&Version| with_deleted || !one.is_deleted;
        let latest =
            self.versions(subject).rfind(counts).ok_or_else(|| Error::SubjectNotFound(subject.to_owned()))?;
        let Selector::Number(number) = selector else { return Ok(latest) };
        self.get(subject, number).filter(counts).ok_or(Error::VersionNotFound(number))
    }

    /// The versions that have an id in `context`, or a GUID in any context.
    pub fn with_id<'a>(&'a self, context: &str, id: SchemaId) -> impl Iterator<Item = &'a Version> + use<'a> {
        self.under(Term::of(context, id))
    }

    /// The versions that have an id or a GUID in any context.
    pub fn with_id_anywhere(&self, id: SchemaId) -> impl Iterator<Item = &Version> {
        let entries = self.index.range((Term::of("", id), Arc::<str>::from(""), i32::MIN)..);
        let has_id = move |term: &Term| match term {
            Term::Id(own, _) => id == SchemaId::Id(*own),
            Term::Guid(own) => id == SchemaId::Guid(*own),
            _ => false,
        };
        entries.take_while(move |(key, _)| has_id(&key.0)).map(|(_, version)| &**version)
    }

    /// The version with this id in the subject that `name` gives for its schema, in the first context that
    /// has one. It doesn't visit the other subjects, of which thousands may share a key's schema.
    pub fn in_subject(&self, id: SchemaId, name: &dyn Fn(&Stored) -> Option<String>) -> Option<&Version> {
        let first_from = |context: &str, subject: &str| {
            let start = (Term::of(context, id), Arc::<str>::from(subject), i32::MIN);
            let (key, version) = self.index.range(start..).next()?;
            (key.0 == Term::of(&version.schema.context, id)).then_some(&**version)
        };

        // One version with the id from each context.
        let default = self.with_id("", id).find(|one| one.schema.context.is_empty());
        let mut start = ":.".to_owned();
        let others = std::iter::from_fn(|| {
            let one = first_from(&start, &start).filter(|one| !one.schema.context.is_empty())?;
            // A semicolon sorts right after the colon that ends a context.
            start = format!("{};", one.schema.context.trim_end_matches(':'));
            Some(one)
        });

        default.into_iter().chain(others).find_map(|Version { schema, .. }| {
            let subject = format!("{}{}", schema.context, name(schema)?);
            first_from(&schema.context, &subject).filter(|one| one.subject == subject)
        })
    }

    pub fn referrers<'a>(&'a self, target: &Version) -> impl Iterator<Item = &'a Version> + use<'a> {
        self.under(Term::Reference(target.subject.clone(), target.version))
    }

    /// Whether a caller may describe a version's subject, or that of a version which needs it.
    pub fn may_read(&self, version: &Version, rights: &dyn Rights) -> bool {
        // A schema can't be parsed without its references. Nobody gains a right by adding a referrer, because
        // `Request::new` accepts only references that the caller may read already.
        let mut open = vec![version];
        let mut seen = BTreeSet::new();
        while let Some(one) = open.pop() {
            if Permission::describe(&one.subject).is_in(rights) {
                return true;
            }
            for referrer in self.referrers(one) {
                if seen.insert((&referrer.subject, referrer.version)) {
                    open.push(referrer);
                }
            }
        }
        false
    }

    /// As [`select`](Self::select), for a caller, who learns nothing about subjects that are closed to it.
    pub fn select_for(
        &self,
        subject: &str,
        selector: Selector,
        with_deleted: bool,
        rights: &dyn Rights,
    ) -> Result<&Version, Error> {
        let found = self.select(subject, selector, with_deleted);
        if !found.as_ref().is_ok_and(|version| self.may_read(version, rights)) {
            Permission::describe(subject).require(rights)?;
        }
        found
    }

    /// A version with this id that the caller may read. As in Confluent, a subject without a context is
    /// looked for in all contexts before any other subject of the default one counts.
    pub fn resolve(&self, lookup: Lookup<'_>, rights: &dyn Rights) -> Result<Resolution, Error> {
        let Lookup { id, subject, is_confined, usage } = lookup;
        let (context, name) = subject::split(subject);
        let is_guid = matches!(id, SchemaId::Guid(_));
        let found: Vec<&Version> = if is_confined || !context.is_empty() {
            self.with_id(context, id).collect()
        } else {
            self.with_id_anywhere(id).collect()
        };

        // The choice must not depend on the caller.
        let choice = match usage {
            Some(usage) if !is_guid => {
                let candidates: Vec<_> = found.iter().map(|one| (&*one.subject, one.schema.guid)).collect();
                choose(&candidates, subject, usage).map(|(index, ambiguity)| (found[index], ambiguity))
            }
            _ => {
                // In another context, the references of the same GUID name other schemas.
                let distance =
                    |one: &&Version| (subject::split(&one.subject).1 != name, one.schema.context != context);
                let nearest = found.iter().copied().min_by_key(distance);
                nearest.filter(|one| is_guid || distance(one) != (true, true)).map(|one| (one, None))
            }
        };
        let (chosen, ambiguity) = choice.ok_or(Error::IdNotFound(id))?;

        let is_same = |one: &&Version| {
            one.schema.guid == chosen.schema.guid && (is_guid || one.schema.context == chosen.schema.context)
        };
        let readable =
            [chosen].into_iter().chain(found).filter(is_same).find(|one| self.may_read(one, rights));
        readable
            .map(|one| (one.clone(), ambiguity))
            .ok_or_else(|| Error::SchemaDenied(id, Permission::describe(&chosen.subject)))
    }

    /// All that a schema refers to, by the name of the reference, each after what it refers to.
    pub fn dependencies<'a>(&'a self, schema: &'a Stored) -> Result<Vec<(&'a str, &'a Stored)>, Error> {
        let mut found = Vec::new();
        self.visit(schema, 0, &mut BTreeSet::new(), &mut found)?;
        Ok(found)
    }

    fn visit<'a>(
        &'a self,
        schema: &'a Stored,
        depth: usize,
        seen: &mut BTreeSet<&'a str>,
        found: &mut Vec<(&'a str, &'a Stored)>,
    ) -> Result<(), Error> {
        for (reference, (subject, number)) in schema.references.iter().zip(schema.targets()) {
            let Some(target) = self.get(&subject, number) else {
                return Err(Error::MissingReference(subject, number));
            };
            if !seen.insert(reference.name.as_str()) {
                continue;
            }
            if depth >= REFERENCE_DEPTH || seen.len() > REFERENCED_SCHEMAS {
                return Err(ParseError::TooManyReferences.into());
            }

            self.visit(&target.schema, depth + 1, seen, found)?;
            found.push((reference.name.as_str(), &*target.schema));
        }
        Ok(())
    }

    /// A scope's own config, completed by those of the wider scopes.
    pub fn config(&self, scope: &str) -> Config {
        let own = self.configs.get(scope).map(|own| Config::clone(own)).unwrap_or_default();
        let wider = subject::wider_scopes(scope).into_iter().filter_map(|scope| self.configs.get(scope));
        let config = wider.fold(own, |config, wider| config.or(wider));
        Config { compatibility_level: Some(config.compatibility_level.unwrap_or_default()), ..config }
    }

    pub fn mode(&self, scope: &str) -> Mode {
        let mode_of = |scope: &str| self.modes.get(scope).copied();
        if [subject::GLOBAL_CONTEXT, ""].map(mode_of).contains(&Some(Mode::ReadOnlyOverride)) {
            return Mode::ReadOnlyOverride;
        }
        [scope].into_iter().chain(subject::wider_scopes(scope)).find_map(mode_of).unwrap_or_default()
    }
}

fn terms(schema: &Stored) -> impl Iterator<Item = Term> {
    let own = [Term::Subject, Term::Id(schema.id, schema.context.clone()), Term::Guid(schema.guid)];
    own.into_iter().chain(schema.targets().map(|(subject, number)| Term::Reference(subject, number)))
}

fn size(version: &Version) -> usize {
    VERSION_BYTES + 2 * version.subject.len() + version.schema.size()
}
