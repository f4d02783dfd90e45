//! The routes of `GET` for one subject or id. All but those by id catch up first.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_schema::{Format, Guid, SchemaId};
use serde_json::{Value, json};

use super::call::{Call, selector};
use crate::error::Error;
use crate::model::{NewSchema, Version};
use crate::rights::{Permission, Rights};
use crate::state::{Lookup, Selector};
use crate::store::Store;
use crate::subject;

/// Whether a list has a version, by the request's flags and the caller's rights.
pub fn is_listed<'a>(call: &Call, rights: &'a dyn Rights) -> impl Fn(&&Version) -> bool + use<'a> {
    let with_deleted = call.flag("deleted");
    let only_deleted = call.flag("deletedOnly");
    move |one| {
        let is_requested = if only_deleted { one.is_deleted } else { with_deleted || !one.is_deleted };
        is_requested && Permission::describe(&one.subject).is_in(rights)
    }
}

pub async fn respond(store: &Store, call: &Call, rights: &dyn Rights) -> Result<Value, Error> {
    let with_deleted = call.flag("deleted") || call.flag("deletedOnly");
    let is_listed = is_listed(call, rights);
    let path = call.path();

    Ok(match path[..] {
        ["schemas", "types"] => json!([Format::Json, Format::Protobuf, Format::Avro]),
        ["v1", "metadata", "version"] => {
            json!({ "version": env!("CARGO_PKG_VERSION"), "commitId": "loggos" })
        }
        ["schemas", "ids", id, ref rest @ ..] => {
            let id = id.parse().map_err(|_| Error::SchemaNotFound)?;
            by_id(store, call, SchemaId::Id(id), rest, rights).await?
        }
        ["schemas", "guids", guid, ref rest @ ..] => {
            let guid = Guid::parse(guid).ok_or(Error::SchemaNotFound)?;
            by_id(store, call, SchemaId::Guid(guid), rest, rights).await?
        }
        ["subjects", name, "versions"] => {
            let subject = call.subject(name);
            let state = store.current().await?;
            Permission::describe(&subject).require(rights)?;
            state.select(&subject, Selector::Latest, with_deleted)?;
            state.versions(&subject).filter(is_listed).map(|one| one.version).collect()
        }
        ["subjects", name, "versions", version, ref rest @ ..] => {
            let state = store.current().await?;
            let found = state.select_for(&call.subject(name), selector(version)?, with_deleted, rights)?;
            match rest {
                [] => json!(render(store, call, rights, found).await?),
                ["schema"] => render(store, call, rights, found).await?.schema.into(),
                ["referencedby"] => {
                    let referrers = state.referrers(found).filter(is_listed);
                    json!(BTreeSet::from_iter(referrers.map(|one| one.schema.id)))
                }
                _ => return Err(Error::NoRoute),
            }
        }
        ["subjects", name, "metadata"] => {
            let subject = call.subject(name);
            let state = store.current().await?;
            Permission::describe(&subject).require(rights)?;

            let has_all = |one: &&Version| {
                let properties = &one.schema.metadata.as_ref().unwrap_or(&Value::Null)["properties"];
                call.query
                    .all("key")
                    .zip(call.query.all("value"))
                    .all(|(key, value)| properties[key] == value)
            };
            let found =
                state.versions(&subject).filter(is_listed).rfind(has_all).ok_or(Error::SchemaNotFound)?;
            json!(render(store, call, rights, found).await?)
        }
        [kind @ ("config" | "mode"), ref name @ ..] if name.len() <= 1 => {
            let scope = call.subject(name.first().unwrap_or(&""));
            let state = store.current().await?;
            let is_subject = !subject::split(&scope).1.is_empty();
            if is_subject {
                Permission::describe(&scope).require(rights)?;
            }

            let needs_own = is_subject && !call.flag("defaultToGlobal");
            match kind {
                "config" if needs_own && !state.configs.contains_key(&scope) => {
                    return Err(Error::NoConfig(scope));
                }
                "config" => json!(state.config(&scope)),
                _ if needs_own && !state.modes.contains_key(&scope) => return Err(Error::NoMode(scope)),
                _ => json!({ "mode": state.mode(&scope) }),
            }
        }
        // Serializers ask `/associations` first, and go on by the topic's name only after a 404.
        _ => return Err(Error::NoRoute),
    })
}

/// The routes below a schema's id or GUID.
async fn by_id(
    store: &Store,
    call: &Call,
    id: SchemaId,
    rest: &[&str],
    rights: &dyn Rights,
) -> Result<Value, Error> {
    let usage = serde_json::from_value(call.query.text("usage").into()).ok();
    let subject = &call.subject(call.query.text("subject"));
    let (found, ambiguity) =
        store.resolve(Lookup { id, subject, is_confined: call.context.is_some(), usage }, rights).await?;

    let context = &found.schema.context;
    Ok(match rest {
        [] => {
            let mut json = json!(NewSchema { deleted: None, ..render(store, call, rights, &found).await? });
            if usage.is_some() {
                json["doubts"] = json!(ambiguity.as_slice());
            }
            if call.flag("fetchMaxId") {
                json["maxId"] = json!(store.current().await?.greatest_ids.get(context));
            }
            json
        }
        ["schema"] => render(store, call, rights, &found).await?.schema.into(),
        ["subjects"] => {
            let state = store.current().await?;
            let versions = state.with_id(context, id).filter(is_listed(call, rights));
            json!(BTreeSet::from_iter(versions.map(|one| &one.subject)))
        }
        ["ids"] => {
            let state = store.current().await?;
            let readable = state.with_id(context, id).filter(|one| state.may_read(one, rights));
            let ids: BTreeSet<_> = readable.map(|one| (context_name(one), one.schema.id)).collect();
            ids.into_iter().map(|(context, id)| json!({ "context": context, "id": id })).collect()
        }
        ["versions"] => {
            let state = store.current().await?;
            let versions = state.with_id(context, id).filter(is_listed(call, rights));
            versions.map(|one| json!({ "subject": one.subject, "version": one.version })).collect()
        }
        _ => return Err(Error::NoRoute),
    })
}

pub fn context_name(version: &Version) -> &str {
    let name = version.schema.context.trim_matches(':');
    if name.is_empty() { "." } else { name }
}

/// A version in the format that the request asks for.
pub async fn render(
    store: &Store,
    call: &Call,
    rights: &dyn Rights,
    version: &Version,
) -> Result<NewSchema, Error> {
    let mut json = version.to_json();
    if call.query.text("format") == "serialized" && version.schema.format == Format::Protobuf {
        let stored = Arc::clone(&version.schema);
        let descriptor =
            store.compute(store.state(), move |view| Ok((view.parsed)(&stored)?.descriptor())).await?;
        json.schema = descriptor.unwrap_or(json.schema);
    } else if call.query.text("format") == "resolved" && version.schema.format == Format::Avro {
        // The text discloses all that the schema refers to.
        let state = store.state();
        let mut targets = Vec::from_iter(version.schema.targets());
        targets.extend(state.dependencies(&version.schema)?.into_iter().flat_map(|(_, one)| one.targets()));
        for (subject, number) in targets {
            state.select_for(&subject, Selector::Number(number), true, rights)?;
        }

        let stored = Arc::clone(&version.schema);
        let resolved = store.compute(state, move |view| Ok((view.parsed)(&stored)?.resolved(false))).await?;
        json.schema = resolved.unwrap_or(json.schema);
    }
    Ok(json)
}
