//! The system and security properties of Kafka's JVM.

use std::collections::BTreeMap;
use std::path::Path;

use loggos_trust::client::properties::java_entries;

use super::listeners::{Listener, Listeners};
use super::logins::listener_value;
use crate::finding::Origin;
use crate::translator::{Setting, Translator, system_properties};
use crate::zookeeper;

/// The variables from which the JVM takes options. A later one wins.
const VARIABLES: [&str; 10] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "EXTRA_ARGS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "_JAVA_OPTIONS",
];
const CRL: &str = "ssl.crl.location";
const LIMITS: &str =
    "Loggos can't apply it; use ssl.enabled.protocols and ssl.cipher.suites, and remove this";
/// The properties that restrict TLS clients, each with the remedy.
const REFUSED: [(&str, &str); 5] = [
    (
        "jdk.certpath.disabledAlgorithms",
        "Loggos has fixed rules: RSA of 2048 bits and SHA-256 at least; remove this",
    ),
    ("jdk.tls.disabledAlgorithms", LIMITS),
    ("jdk.tls.server.cipherSuites", LIMITS),
    ("jdk.tls.server.protocols", LIMITS),
    (
        "ocsp.enable",
        "Loggos has no OCSP; give revocation lists with --set ssl.crl.location=FILE, and remove this",
    ),
];

pub(super) fn properties(translator: &mut Translator<'_>) -> BTreeMap<String, Setting> {
    let mut properties = BTreeMap::new();
    for variable in VARIABLES {
        for (name, value) in system_properties(&translator.jvm_options(variable)) {
            // A second `=` lets a file replace the default one.
            let setting =
                Setting::of_variable(&format!("{variable} ({name})"), value.trim_start_matches('='));
            properties.insert(name.to_owned(), setting);
        }
    }
    properties
}

pub(super) fn translate(
    translator: &mut Translator<'_>,
    listeners: &Listeners,
    mut properties: BTreeMap<String, Setting>,
) {
    if let Some(setting) = properties.get(zookeeper::MAX_BUFFER) {
        zookeeper::max_buffer(translator, setting);
    }

    if !listeners.clients.iter().any(Listener::has_tls) {
        return;
    }

    if let Some(file) = properties.remove("java.security.properties") {
        let path = Path::new(file.value.trim_start_matches("file:"));
        let bytes = translator.input.machine.read(path);
        match bytes.and_then(|bytes| java_entries(&bytes).map_err(std::io::Error::other)) {
            Ok(entries) => properties
                .extend(entries.iter().map(|entry| (entry.key.clone(), Setting::of_entry(path, entry)))),
            Err(error) => translator.reject(&file.origin, format!("can't read {}: {error}", file.value)),
        }
    }

    properties.retain(|_, setting| !setting.is_false() && !setting.value.is_empty());
    for (name, remedy) in REFUSED {
        if let Some(setting) = properties.get(name) {
            translator.reject(&setting.origin, remedy);
        }
    }
    if let Some(setting) = properties.get("com.sun.net.ssl.checkRevocation") {
        revocation(translator, &setting.origin, listeners);
    }
}

fn revocation(translator: &mut Translator<'_>, origin: &Origin, listeners: &Listeners) {
    let is_unchecked = |listener: &&Listener| {
        let value = |key| listener_value(translator, listener, key);
        listener.has_tls()
            && value(CRL).is_none()
            && value("ssl.client.auth").is_none_or(|auth| !auth.eq_ignore_ascii_case("none"))
    };

    match listeners.clients.iter().find(is_unchecked) {
        Some(Listener { name, .. }) => translator.reject(
            origin,
            format!(
                "Loggos downloads no revocation lists, so revoked certificates would log in on {name}; keep \
                 them in a file, and give --set {CRL}=FILE"
            ),
        ),
        None => translator.no_effect(origin, format!("each listener that takes certificates has {CRL}")),
    }
}
