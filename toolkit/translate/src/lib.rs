//! Translates `server.properties`, `zoo.cfg` and the variables of Kafka's and ZooKeeper's images into options
//! and broker configs (decision 0039). Each key yields a [`Finding`], so none is dropped in silence.
//! Pure.
//!
//! | module | responsibility |
//! |---|---|
//! | `finding` | what a key becomes, and where it stood |
//! | `translator` | the inputs, and the keys that are not translated yet |
//! | `kafka` | a broker's keys |
//! | `zookeeper` | a ZooKeeper server's keys |
//! | `ensemble` | voters as `--servers` |
//! | `unknown` | whether a key without a translation is a warning or an error |

mod ensemble;
mod finding;
mod kafka;
#[cfg(test)]
mod tests;
mod translator;
mod unknown;
mod zookeeper;

use std::path::Path;

use loggos_trust::client::properties::{PropertiesError, java_entries};

pub use finding::{Finding, Origin, Outcome, Rejection, Translation};
pub use kafka::table::{Verdict, is_restriction, successors};
use translator::Translator;
pub use translator::{Dialect, File, Given, Input, Machine, OPTIONS, Role, is_service_link};
pub use zookeeper::MAX_BUFFER_BYTES;

/// Parses a file of Kafka or ZooKeeper. `None` if it is meant as TOML, whose keys are `toml_keys`.
///
/// # Errors
/// The file's name says that it is Kafka's or ZooKeeper's, and it is malformed.
pub fn parse(path: &Path, bytes: &[u8], toml_keys: &[&str]) -> Result<Option<File>, PropertiesError> {
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    let is_named = extension == "properties" || path.ends_with("zoo.cfg");
    let entries = match java_entries(bytes) {
        _ if extension == "toml" => return Ok(None),
        Ok(entries) => entries,
        Err(error) if is_named => return Err(error),
        Err(_) => return Ok(None),
    };

    let is_toml = |key: &str| {
        let first = key.split('.').next().unwrap_or_default().trim_matches(['"', '\'']);
        let name = first.to_ascii_lowercase().replace('_', "-");
        let is_option = toml_keys.contains(&name.as_str()) && (name == "set" || !key.contains('.'));
        is_option || key.starts_with('[')
    };
    let count = |is_key: fn(&str) -> bool| entries.iter().filter(|entry| is_key(&entry.key)).count();

    let dialect = match (count(kafka::is_key), count(zookeeper::is_key)) {
        // A valid TOML file begins with one of its own keys or tables.
        _ if entries.first().is_none_or(|entry| is_toml(&entry.key)) => return Ok(None),
        (0, 0) if !is_named => return Ok(None),
        _ if !is_named && entries.iter().any(|entry| is_toml(&entry.key)) => return Ok(None),
        (kafka, zookeeper) if zookeeper > kafka || path.ends_with("zoo.cfg") => Dialect::ZooKeeper,
        _ => Dialect::Kafka,
    };
    Ok(Some(File { path: path.to_owned(), dialect, entries }))
}

/// Translates the file and the variables. A variable overrides the file, as in the images.
pub fn translate(input: &Input<'_>) -> Translation {
    let file = |dialect| input.file.filter(|file| file.dialect == dialect);
    let mut translation = Translation::default();
    let kafkas = file(Dialect::Kafka);
    let zookeepers = file(Dialect::ZooKeeper);

    let is_zookeeper = zookeepers.is_some()
        || kafkas.is_none()
            && !input.given.options.contains_key("coordinator")
            && zookeeper::is_image(input.variables);
    let is_broker = match input.role {
        Role::Serve => true,
        Role::Coordinator => kafkas.is_some() || kafka::is_controller_image(input.variables),
        Role::Either => !is_zookeeper,
    };

    if is_zookeeper {
        let mut translator = Translator::new(input, &mut translation);
        zookeeper::translate(&mut translator, zookeepers, !is_broker);
        translation.is_coordinator_only = !is_broker;
    }
    if is_broker {
        let is_controller = kafka::translate(&mut Translator::new(input, &mut translation), kafkas);
        translation.is_coordinator_only = is_controller;
    }

    translation.has_kafkas_file = kafkas.is_some();
    translation.findings.sort_by(|a, b| a.origin.cmp(&b.origin));
    translation
}
