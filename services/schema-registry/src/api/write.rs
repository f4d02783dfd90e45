//! The routes of `POST`, `PUT` and `DELETE`.

use std::sync::Arc;

use loggos_protocol::acl::Operation;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::call::{Call, selector};
use super::read::render;
use crate::change;
use crate::error::Error;
use crate::model::{Config, Mode, NewSchema};
use crate::register::Request;
use crate::rights::{Permission, Rights};
use crate::store::Store;

pub async fn respond(
    store: &Store,
    method: &str,
    call: &Call,
    shared: &Arc<dyn Rights>,
) -> Result<Value, Error> {
    let path = call.path();
    let rights = &**shared;
    Ok(match (method, &path[..]) {
        ("POST", ["subjects", name]) => {
            let request = request(store, call, name, shared).await?;
            let with_deleted = call.flag("deleted");
            let found = store.compute(store.state(), move |view| request.look_up(view, with_deleted)).await?;
            json!(render(store, call, rights, &found).await?)
        }
        ("POST", ["subjects", name, "versions"]) => {
            let request = request(store, call, name, shared).await?;
            // Finding an existing version needs only Describe. `write` checks the right to add a new one.
            let version = store.write(rights, move |view| request.register(view)).await?;

            let stored = &version.schema;
            // Clients cache a returned text in place of their own, which may be a descriptor.
            if stored.metadata.is_some() || stored.rule_set.is_some() {
                let own = call.json::<NewSchema>()?.schema;
                let schema = if own.trim().is_empty() { stored.text.clone() } else { own };
                json!(NewSchema { schema, ..version.to_json() })
            } else {
                json!({ "id": stored.id, "guid": stored.guid.to_string(), "version": version.version })
            }
        }
        ("POST", ["compatibility", "subjects", name, "versions", version @ ..]) if version.len() <= 1 => {
            let selector = version.first().map(|text| selector(text)).transpose()?;
            let request = request(store, call, name, shared).await?;
            let messages = store.compute(store.state(), move |view| request.check(view, selector)).await?;
            if call.flag("verbose") {
                json!({ "is_compatible": messages.is_empty(), "messages": messages })
            } else {
                json!({ "is_compatible": messages.is_empty() })
            }
        }
        ("DELETE", ["subjects", name, rest @ ..]) => {
            let selector = match rest {
                [] => None,
                ["versions", version] => Some(selector(version)?),
                _ => return Err(Error::NoRoute),
            };
            let subject = call.subject(name);
            let is_permanent = call.flag("permanent");
            Permission::on(Operation::Delete, &subject).require(rights)?;

            store.catch_up().await?;
            let numbers = store
                .write(rights, move |view| change::delete(view.state, &subject, selector, is_permanent))
                .await?;
            if selector.is_some() { json!(numbers.first()) } else { json!(numbers) }
        }
        ("PUT" | "DELETE", [kind @ ("config" | "mode"), name @ ..]) if name.len() <= 1 => {
            let scope = call.subject(name.first().unwrap_or(&""));
            Permission::configure(&scope).require(rights)?;
            let body: Option<Map<String, Value>> = if method == "PUT" { Some(call.json()?) } else { None };

            store.catch_up().await?;
            if *kind == "config" {
                let update = body.clone().map(config).transpose()?;
                let before = store
                    .write(rights, move |view| change::set_config(view.state, &scope, update.as_ref()))
                    .await?;
                body.map_or_else(|| json!(before), Value::Object)
            } else {
                json!({ "mode": set_mode(store, call, scope, body, rights).await? })
            }
        }
        _ => return Err(Error::NoRoute),
    })
}

/// Sets the mode in `body` and returns it. Without a body, deletes the mode and returns the former one.
async fn set_mode(
    store: &Store,
    call: &Call,
    scope: String,
    body: Option<Map<String, Value>>,
    rights: &dyn Rights,
) -> Result<Mode, Error> {
    let reserved = body.as_ref().and_then(|body| body.get("maxIds")).cloned();
    let mode = body.map(|body| named::<Mode>(body.get("mode")).ok().flatten().ok_or(Error::InvalidMode));
    let mode = mode.transpose()?;
    let force = call.flag("force");

    if let Some(ids) = reserved {
        let ids =
            serde_json::from_value(ids).map_err(|error| Error::BadRequest(format!("maxIds: {error}")))?;
        store.write(rights, move |view| change::reserve_ids(view.state, &ids)).await?;
    }

    let before = store.write(rights, move |view| change::set_mode(view.state, &scope, mode, force)).await?;
    Ok(mode.unwrap_or(before))
}

/// The schema in the body, after catching up.
async fn request(store: &Store, call: &Call, name: &str, rights: &Arc<dyn Rights>) -> Result<Request, Error> {
    let json = call.json()?;
    let state = store.current().await?;
    Request::new(&state, &call.subject(name), json, call.flag("normalize"), Arc::clone(rights))
}

/// The variant with this name, in any letter case.
fn named<T: DeserializeOwned>(name: Option<&Value>) -> Result<Option<T>, serde_json::Error> {
    let name = name.unwrap_or(&Value::Null);
    serde_json::from_value(name.as_str().map_or_else(|| name.clone(), |name| name.to_uppercase().into()))
}

fn config(body: Map<String, Value>) -> Result<Config, Error> {
    let level = body.get("compatibility").filter(|level| !level.is_null()).or(body.get("compatibilityLevel"));
    let flag = |name: &str| {
        let given = body.get(name).filter(|value| !value.is_null());
        let invalid = || Error::BadRequest(format!("{name} must be true or false"));
        given
            .map(|value| value.as_bool().or_else(|| value.as_str()?.parse().ok()).ok_or_else(invalid))
            .transpose()
    };

    let config = Config {
        compatibility_level: named(level).map_err(|_| Error::InvalidLevel)?,
        compatibility_policy: named(body.get("compatibilityPolicy"))
            .map_err(|error| Error::BadRequest(error.to_string()))?,
        normalize: flag("normalize")?,
        validate_new_schemas: flag("validateNewSchemas")?,
        other: body,
    };

    if let Some(name) = config.unsupported().next() {
        return Err(Error::NotPermitted(format!("Loggos does not support {name} in a config")));
    }
    Ok(config)
}
