//! The variables of the images apache/kafka, confluentinc/cp-kafka, bitnami/kafka and wurstmeister/kafka.

use std::collections::BTreeMap;

use crate::finding::Origin;
use crate::translator::{Setting, Translator, is_service_link};

const PREFIX: &str = "KAFKA_";
pub(super) const BITNAMI: &str = "KAFKA_CFG_";
/// Where the images of Apache and Confluent look for stores and password files.
const SECRETS: &str = "/etc/kafka/secrets/";
/// The variables that name a file there, each with its key.
const SECRET_FILES: [(&str, &str); 5] = [
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
];
/// Variables whose key is not their name.
const RENAMED: [(&str, &str); 2] =
    [("KAFKA_KRAFT_CLUSTER_ID", "cluster.id"), ("KAFKA_TLS_CLIENT_AUTH", "ssl.client.auth")];
/// Variables of Kafka's scripts, without the prefix.
const SCRIPTS: [&str; 7] = ["DEBUG", "DIR", "HOME", "LIBS", "OPTS", "USER", "VERSION"];
/// Variables of librdkafka's clients that are broker configs here, and not in Kafka.
const CLIENTS: [&str; 2] = ["KAFKA_SSL_CERTIFICATE_LOCATION", "KAFKA_SSL_KEY_LOCATION"];
/// Shell commands that wurstmeister's image runs.
const COMMANDS: [&str; 4] = ["BROKER_ID_COMMAND", "HOSTNAME_COMMAND", "PORT_COMMAND", "RACK_COMMAND"];

pub(crate) fn is_controller_image(variables: &BTreeMap<String, String>) -> bool {
    let roles = [PREFIX, BITNAMI].map(|prefix| variables.get(&format!("{prefix}PROCESS_ROLES")));
    roles.into_iter().flatten().any(|roles| roles.trim() == "controller")
}

/// Whether the setting's value is `@FILE` as `--set` takes it, and not a literal.
pub(super) fn is_file_reference(origin: &Origin) -> bool {
    matches!(origin, Origin::Variable(name) if name.ends_with("_CREDENTIALS"))
}

pub(super) fn add_variables(translator: &mut Translator<'_>) {
    let variables = translator.input.variables;
    let ours =
        variables.iter().filter(|(name, value)| name.starts_with(PREFIX) && !is_service_link(name, value));
    let mut ours: Vec<_> = ours.collect();
    // The more specific spellings come last, and win.
    ours.sort_by_key(|(name, _)| {
        name.starts_with(BITNAMI) || SECRET_FILES.iter().any(|(own, _)| own == name)
    });

    for (name, value) in ours {
        let mut setting = Setting::of_variable(name, value);
        let rest = name.strip_prefix(BITNAMI).unwrap_or(&name[PREFIX.len()..]);
        let find =
            |table: &[(&str, &'static str)]| table.iter().find(|(own, _)| own == name).map(|row| row.1);

        // Container files write an absent value as an empty one.
        if setting.value.is_empty() && rest != "SSL_ENDPOINT_IDENTIFICATION_ALGORITHM" {
            translator.no_effect(&setting.origin, "it is empty");
        } else if SCRIPTS.contains(&rest)
            || rest.ends_with("_OPTS")
            || rest.contains("LOG4J")
            || rest.starts_with("JMX")
        {
            translator.no_effect(&setting.origin, "it is for the JVM or Kafka's scripts");
        } else if CLIENTS.contains(&name.as_str()) {
            translator.no_effect(&setting.origin, super::table::CLIENTS);
        } else if let Some(key) = find(&SECRET_FILES) {
            let reference = if is_file_reference(&setting.origin) { "@" } else { "" };
            setting.value = format!("{reference}{SECRETS}{}", setting.value);
            translator.add(key, setting);
        } else {
            translator.add(&find(&RENAMED).map_or_else(|| key(rest), str::to_owned), setting);
        }
    }

    // Other programs have variables of these names too.
    if !translator.settings.keys().any(|key| super::is_key(key)) {
        return;
    }

    let set =
        |name: &str| Some(Setting::of_variable(name, variables.get(name).filter(|text| !text.is_empty())?));
    if let Some(id) = set("CLUSTER_ID") {
        translator.add("cluster.id", id);
    }
    for command in COMMANDS.into_iter().filter_map(set) {
        translator.warn(&command.origin, "Loggos runs no command; set its result in a variable");
    }
}

/// `A_B__C___D` is `a.b_c-d`.
fn key(name: &str) -> String {
    let name = name.to_ascii_lowercase().replace("___", "-");
    name.split("__").map(|part| part.replace('_', ".")).collect::<Vec<_>>().join("_")
}
