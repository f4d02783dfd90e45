//! The records that deletions, configs and modes append. Pure.
//!
//! A decision's checks still hold when it is stored: the store appends its entries only at the offset where
//! its state ended, and otherwise decides again. The store also checks `needs`; the right to change a config
//! or a mode is checked by the route.

use std::collections::BTreeMap;

use loggos_protocol::acl::Operation;
use serde_json::json;

use crate::error::Error;
use crate::model::{Config, Mode, Stored, Version};
use crate::record::{Entry, Key, KeyType};
use crate::rights::Permission;
use crate::state::{Catalog, Selector};
use crate::subject;

/// The most configs, and the most modes.
const SCOPES_MAX: usize = 100_000;

/// What a request does to one state.
pub struct Decision<T> {
    /// The response, once `entries` are appended right after that state.
    pub outcome: T,
    pub entries: Vec<Entry>,
    /// What appending them needs, if only the state could tell.
    pub needs: Option<Permission>,
    /// What the audit log says of the entries.
    pub action: String,
}

impl<T> Decision<T> {
    /// The decision of a request that changes nothing.
    pub const fn unchanged(outcome: T) -> Self {
        Self { outcome, entries: Vec::new(), needs: None, action: String::new() }
    }
}

/// Names a subject, a context or the global scope in the audit log.
fn scope_text(scope: &str) -> String {
    match subject::split(scope) {
        _ if scope.is_empty() => "all subjects".to_owned(),
        (_, "") => format!("context {scope}"),
        _ => format!("subject {scope}"),
    }
}

/// The subject's mode, unless that is read-only.
pub fn writable_mode(state: &Catalog, subject: &str) -> Result<Mode, Error> {
    match state.mode(subject) {
        Mode::ReadOnly | Mode::ReadOnlyOverride => {
            Err(Error::NotPermitted(format!("Subject '{subject}' is in read-only mode")))
        }
        mode => Ok(mode),
    }
}

pub fn entry_of(version: &Version) -> Entry {
    Key::of_version(&version.subject, version.version).with_value(&version.to_json())
}

/// Deletes one version or all of a subject; the outcome is their numbers.
///
/// A permanent deletion takes only versions that are soft-deleted already, and to which no remaining version
/// refers. It also records the context's greatest id, so that no new schema is assigned a deleted one's.
pub fn delete(
    state: &Catalog,
    subject: &str,
    selector: Option<Selector>,
    is_permanent: bool,
) -> Result<Decision<Vec<i32>>, Error> {
    writable_mode(state, subject)?;

    let last = state.select(subject, Selector::Latest, true)?.version;
    let name = subject.to_owned();
    let mut chosen: Vec<&Version> = match selector {
        Some(one) => vec![state.select(subject, one, is_permanent || one != Selector::Latest)?],
        None => state.versions(subject).collect(),
    };

    let has_live = chosen.iter().any(|one| !one.is_deleted);
    let number = chosen[0].version;
    match (is_permanent, has_live, selector) {
        (true, true, None) => return Err(Error::SubjectNotDeleted(name)),
        (true, true, Some(_)) => return Err(Error::VersionNotDeleted(name, number)),
        (false, false, None) => return Err(Error::SubjectDeleted(name)),
        (false, false, Some(_)) => return Err(Error::VersionDeleted(name, number)),
        _ => chosen.retain(|one| one.is_deleted == is_permanent),
    }

    // The id of a soft-deleted referrer still resolves, so it keeps what it needs.
    let stays =
        |one: &&Version| (is_permanent || !one.is_deleted) && (selector.is_some() || one.subject != name);
    for one in &chosen {
        if let Some(referrer) = state.referrers(one).find(stays) {
            return Err(Error::Referenced(name.clone(), one.version, referrer.schema.id));
        }
    }

    let mut entries = Vec::new();
    if is_permanent {
        entries.push(greatest_id(state, subject::context(subject), 0));
        for one in &chosen {
            let Stored { context, id, .. } = &*one.schema;
            let value = json!({ "greatestId": id, "guid": one.schema.fingerprint().to_string() });
            entries.push(Key::new(KeyType::Noop, &format!("{context}#{id}")).with_value(&value));
            entries.extend(state.tombstones(&Key::of_version(subject, one.version)));
        }

        if state.versions(subject).count() == chosen.len() {
            let own = [
                (KeyType::Config, state.configs.contains_key(subject)),
                (KeyType::Mode, state.modes.contains_key(subject)),
            ];
            let own = own.into_iter().filter(|(_, is_set)| *is_set);
            entries.extend(own.flat_map(|(keytype, _)| state.tombstones(&Key::new(keytype, subject))));
        }
    } else {
        entries.push(match selector {
            Some(_) => entry_of(&Version { is_deleted: true, ..chosen[0].clone() }),
            None => Key::new(KeyType::DeleteSubject, subject)
                .with_value(&json!({ "subject": subject, "version": last })),
        });
    }

    let needs = Some(Permission::on(Operation::Delete, subject));
    let numbers = Vec::from_iter(chosen.iter().map(|one| one.version));
    let verb = if is_permanent { "permanently delete" } else { "delete" };
    let action = format!("{verb} schemas of subject {subject}: versions {numbers:?}");
    Ok(Decision { outcome: numbers, entries, needs, action })
}

/// The record that keeps a context's ids, and `margin` more, from being given again.
fn greatest_id(state: &Catalog, context: &str, margin: i32) -> Entry {
    let greatest = state.greatest_ids.get(context).copied().unwrap_or(0).saturating_add(margin);
    Key::new(KeyType::Noop, context).with_value(&json!({ "greatestId": greatest }))
}

/// Skips `margin` ids in every context; the outcome is the greatest id of the default context before.
pub fn skip_ids(state: &Catalog, margin: i32) -> Decision<i32> {
    let named = state.greatest_ids.keys().map(String::as_str).filter(|context| !context.is_empty());
    let entries = named.chain([""]).map(|context| greatest_id(state, context, margin)).collect();
    let outcome = state.greatest_ids.get("").copied().unwrap_or(0);
    Decision { outcome, entries, needs: None, action: format!("skip {margin} schema ids") }
}

/// Keeps the ids up to these, by context, from being given.
pub fn reserve_ids(state: &Catalog, ids: &BTreeMap<String, i32>) -> Result<Decision<()>, Error> {
    let entries = ids.iter().map(|(context, id)| {
        let margin = id.saturating_sub(state.greatest_ids.get(context).copied().unwrap_or(0)).max(0);
        let subject = format!("{context}_");
        let is_context = subject::is_valid(&subject) && subject::context(&subject) == context;
        if is_context { Ok(greatest_id(state, context, margin)) } else { Err(Error::InvalidSubject) }
    });
    Ok(Decision {
        outcome: (),
        entries: entries.collect::<Result<_, _>>()?,
        needs: Some(Permission::ALTER_CLUSTER),
        action: format!("reserve schema ids up to {}", json!(ids)),
    })
}

fn check_scope(scope: &str, existing: usize) -> Result<(), Error> {
    if existing >= SCOPES_MAX {
        return Err(Error::TooLarge("100,000 subjects have a config or a mode of their own already"));
    }

    let is_context = subject::split(scope).1.is_empty() && subject::is_valid(&format!("{scope}_"));
    if is_context || subject::is_valid(scope) { Ok(()) } else { Err(Error::InvalidSubject) }
}

/// Changes the settings that `update` has, or without it deletes the config. The outcome is the one before.
pub fn set_config(state: &Catalog, scope: &str, update: Option<&Config>) -> Result<Decision<Config>, Error> {
    writable_mode(state, scope)?;

    let key = Key::new(KeyType::Config, scope);
    let own = state.configs.get(scope);
    let entries = match update {
        Some(update) => {
            check_scope(scope, own.map_or(state.configs.len(), |_| 0))?;
            let own = own.map(|own| Config::clone(own)).unwrap_or_default();
            let mut config = Config { other: own.other.clone(), ..update.clone() }.or(&own);
            config.other.insert("subject".to_owned(), json!(Some(scope).filter(|scope| !scope.is_empty())));
            vec![key.with_value(&config)]
        }
        None if own.is_none() && !scope.is_empty() => return Err(Error::SubjectNotFound(scope.to_owned())),
        None => state.tombstones(&key),
    };

    let action = match update {
        Some(update) => {
            // The other fields are whatever the caller has sent.
            let settings = Config { other: Default::default(), ..update.clone() };
            format!("alter the schema config of {}: {}", scope_text(scope), json!(settings))
        }
        None => format!("delete the schema config of {}", scope_text(scope)),
    };
    Ok(Decision { outcome: state.config(scope), entries, needs: None, action })
}

/// Sets a mode, or without one deletes it. The outcome is the one before.
pub fn set_mode(
    state: &Catalog,
    scope: &str,
    mode: Option<Mode>,
    force: bool,
) -> Result<Decision<Mode>, Error> {
    let key = Key::new(KeyType::Mode, scope);
    let own = state.modes.get(scope);
    let starts_import = mode == Some(Mode::Import) && state.mode(scope) != Mode::Import;
    if starts_import && !force && state.within(scope).any(|one| !one.is_deleted) {
        return Err(Error::NotPermitted(
            "Cannot import since found existing subjects; add force=true".to_owned(),
        ));
    }

    let entries = match mode {
        Some(mode) => {
            check_scope(scope, own.map_or(state.modes.len(), |_| 0))?;
            vec![key.with_value(
                &json!({ "subject": Some(scope).filter(|scope| !scope.is_empty()), "mode": mode }),
            )]
        }
        None if own.is_none() && !scope.is_empty() => return Err(Error::SubjectNotFound(scope.to_owned())),
        None => state.tombstones(&key),
    };

    let needs = (mode == Some(Mode::Import)).then_some(Permission::ALTER_CLUSTER);
    let action = match mode {
        Some(mode) => format!("alter the schema mode of {}: {}", scope_text(scope), json!(mode)),
        None => format!("delete the schema mode of {}", scope_text(scope)),
    };
    Ok(Decision { outcome: state.mode(scope), entries, needs, action })
}
