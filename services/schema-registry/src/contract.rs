//! The property `confluent:version`, by which a schema's metadata names its version in the subject. Pure.

use serde_json::{Map, Value};

use crate::model::pruned;

const PROPERTIES: &str = "properties";
const VERSION: &str = "confluent:version";

fn version_of(metadata: Option<&Value>) -> Option<&Value> {
    metadata?.get(PROPERTIES)?.get(VERSION)
}

pub(crate) fn has_version(metadata: Option<&Value>) -> bool {
    version_of(metadata).is_some()
}

pub(crate) fn with_version(metadata: Option<Value>, version: i32) -> Value {
    let mut metadata = fields_of(metadata);
    let mut properties = fields_of(metadata.remove(PROPERTIES));
    properties.insert(VERSION.to_owned(), version.to_string().into());
    metadata.insert(PROPERTIES.to_owned(), properties.into());
    metadata.into()
}

pub(crate) fn without_version(metadata: Option<&Value>) -> Option<Value> {
    let mut metadata = metadata?.clone();
    if let Some(Value::Object(properties)) = metadata.get_mut(PROPERTIES) {
        properties.remove(VERSION);
    }
    Some(metadata)
}

/// Whether a request's metadata finds that of the stored `version`. Either may lack the property.
pub(crate) fn finds(own: &Value, stored: Option<&Value>, version: i32) -> bool {
    let number = Value::from(version.to_string());
    let rest = |metadata| pruned(without_version(metadata).as_ref());
    version_of(Some(own)).is_none_or(|own| own == version_of(stored).unwrap_or(&number))
        && rest(Some(own)) == rest(stored)
}

fn fields_of(value: Option<Value>) -> Map<String, Value> {
    match value {
        Some(Value::Object(fields)) => fields,
        _ => Map::new(),
    }
}
