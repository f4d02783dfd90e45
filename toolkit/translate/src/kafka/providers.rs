//! Resolves `${PROVIDER:[PATH:]KEY}` with Kafka's three built-in config providers (KIP-297).

use std::collections::BTreeMap;
use std::path::Path;

use loggos_trust::client::properties::java_entries;

use crate::finding::{Finding, Origin, Outcome};
use crate::translator::{Setting, Translator};

const PROVIDERS: &str = "config.providers";
const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
/// The keys that take effect through others, so that their findings don't show whether they were used.
const INDIRECT: [&str; 3] =
    ["client.passwords", "controller.listener.names", "listener.security.protocol.map"];

#[derive(Debug, thiserror::Error)]
enum ProviderError {
    #[error("its placeholder names none of {PROVIDERS}")]
    Undeclared,
    #[error("Loggos can't load {0}; give the value, as with --set KEY=@FILE or KEY=env:NAME")]
    Class(String),
    #[error("can't read {0}: {1}")]
    Unreadable(String, #[source] std::io::Error),
    #[error("{0} is not set")]
    Unset(String),
}

/// The settings that keep a placeholder, each with the reason.
pub(super) struct Unresolved(Vec<(Origin, ProviderError)>);

impl Unresolved {
    /// Rejects the unresolved settings that the translation has used, and withdraws what they became.
    pub fn report(self, translator: &mut Translator<'_>) {
        for (origin, why) in self.0 {
            let is_used = |finding: &mut Finding| {
                finding.origin == origin
                    && !matches!(finding.outcome, Outcome::NoEffect(_) | Outcome::Warning(_))
            };
            let withdrawn = translator.translation.findings.extract_if(.., is_used).count();
            if withdrawn > 0 {
                translator.reject(&origin, why);
            }
        }
    }
}

pub(super) fn resolve(translator: &mut Translator<'_>) -> Unresolved {
    let own: BTreeMap<_, _> =
        translator.settings.extract_if(.., |key, _| key.starts_with(PROVIDERS)).collect();
    for setting in own.values() {
        translator.no_effect(&setting.origin, "it only resolves placeholders");
    }

    let class = |name| Some((name, own.get(&format!("{PROVIDERS}.{name}.class"))?.value.as_str()));
    let classes: BTreeMap<_, _> =
        own.get(PROVIDERS).into_iter().flat_map(Setting::items).filter_map(class).collect();
    drop_sources(translator);

    let mut unresolved = Vec::new();
    for (key, setting) in translator.settings.clone().into_iter().filter(|(_, one)| one.value.contains("${"))
    {
        // Earlier versions took the placeholder for the directory's name.
        let literal = setting.items().next().unwrap_or_default();
        let holds_data = key.starts_with("log.dir")
            && translator.input.machine.read(&Path::new(literal).join("lock")).is_ok();

        match substitute(translator, &classes, &setting.value) {
            _ if holds_data => translator.warn(
                &setting.origin,
                format!("a directory named {literal} holds this server's data; stop it, and move that"),
            ),
            Ok(value) => {
                translator.settings.insert(key, Setting { value, ..setting });
            }
            Err(_) if own.is_empty() => translator
                .warn(&setting.origin, format!("without {PROVIDERS} it is taken literally, as by Kafka")),
            Err(why) if INDIRECT.contains(&key.as_str()) => translator.reject(&setting.origin, why),
            Err(why) => unresolved.push((setting.origin, why)),
        }
    }
    Unresolved(unresolved)
}

/// A variable such as `KAFKA_STORE_PASSWORD` that a placeholder reads is no key by itself.
fn drop_sources(translator: &mut Translator<'_>) {
    let values: String = translator.settings.values().map(|setting| setting.value.as_str()).collect();
    let is_source = |key: &String, setting: &mut Setting| {
        matches!(&setting.origin, Origin::Variable(name) if values.contains(&format!(":{name}}}")))
            && !super::is_key(key)
            && !key.starts_with("listener.name.")
    };
    for (_, setting) in translator.settings.extract_if(.., is_source).collect::<Vec<_>>() {
        translator.no_effect(&setting.origin, "a placeholder reads it");
    }
}

fn substitute(
    translator: &Translator<'_>,
    classes: &BTreeMap<&str, &str>,
    mut rest: &str,
) -> Result<String, ProviderError> {
    let mut value = String::new();
    while let Some((before, inner)) = rest.split_once("${")
        && let Some((placeholder, after)) = inner.split_once('}')
    {
        value += before;
        value += &match placeholder.split_once(':') {
            Some((name, location)) => {
                let class = classes.get(name).ok_or(ProviderError::Undeclared)?;
                look_up(translator, class, location)?
            }
            None => format!("${{{placeholder}}}"),
        };
        rest = after;
    }
    Ok((value + rest).trim().to_owned())
}

fn look_up(translator: &Translator<'_>, class: &str, location: &str) -> Result<String, ProviderError> {
    let (path, key) = location.split_once(':').unwrap_or(("", location));
    let unreadable = |error: std::io::Error| ProviderError::Unreadable(location.to_owned(), error);

    match class.strip_prefix(PACKAGE) {
        Some("EnvVarConfigProvider") => {
            translator.input.variables.get(key).cloned().ok_or(ProviderError::Unset(key.to_owned()))
        }
        Some("DirectoryConfigProvider") => translator.read(&Path::new(path).join(key)).map_err(unreadable),
        Some("FileConfigProvider") => {
            let bytes = translator.input.machine.read(Path::new(path)).map_err(unreadable)?;
            let entries = java_entries(&bytes).map_err(std::io::Error::other).map_err(unreadable)?;
            let entry = entries.iter().rfind(|entry| entry.key == key);
            entry
                .map(|entry| entry.value.expose().to_owned())
                .ok_or(ProviderError::Unset(location.to_owned()))
        }
        _ => Err(ProviderError::Class(class.to_owned())),
    }
}
