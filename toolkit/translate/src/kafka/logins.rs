//! SASL mechanisms, JAAS, and the defaults that are stricter in Kafka than here.

use std::collections::BTreeMap;
use std::path::Path;

use loggos_config::scope::MECHANISMS;
use loggos_trust::jaas::{self, LoginModule};

use super::images::BITNAMI;
use super::listeners::{Listener, Listeners};
use super::table::{NO_KERBEROS, Verdict};
use crate::finding::Origin;
use crate::translator::{Setting, Translator};

const ENABLED: &str = "sasl.enabled.mechanisms";
const JAAS: &str = "sasl.jaas.config";
const CLIENT_AUTH: &str = "ssl.client.auth";
const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
/// The login modules whose behaviour is built in.
const MODULES: [&str; 3] = [
    PLAIN_MODULE,
    "org.apache.kafka.common.security.scram.ScramLoginModule",
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
];
const ANONYMOUS: &str = "User:ANONYMOUS";

pub(super) fn translate(translator: &mut Translator<'_>, listeners: &Listeners, jaas: Option<Setting>) {
    // Bitnami's image has other defaults than Kafka: it enables PLAIN and SCRAM instead of GSSAPI, and
    // requires client certificates.
    let is_bitnami = translator.input.variables.keys().any(|name| name.starts_with(BITNAMI));
    drop_unused(translator, listeners);
    mechanisms(translator, listeners, is_bitnami);
    inline_modules(translator, listeners);
    jaas_file(translator, listeners, jaas);
    bitnami_users(translator, listeners);
    exclude_scram_users(translator, listeners);

    if listeners.clients.iter().any(Listener::has_tls) && value(translator, CLIENT_AUTH).is_none() {
        // Here the default is to request a certificate, which would make its subject the user.
        let value = if is_bitnami { "required" } else { "none" }.to_owned();
        translator.add(CLIENT_AUTH, Setting { origin: Origin::Default(CLIENT_AUTH), value });
    }
    super_users(translator, listeners);

    let decides = ["authorizer.class.name", "allow.everyone.if.no.acl.found"];
    // Listeners that only `--set` names were never those of a Kafka.
    let replaces_kafka =
        listeners.describes_kafka && listeners.is_any_secured() && translator.given("secure").is_some();
    if (listeners.is_controller_secured || replaces_kafka)
        && decides.iter().all(|key| value(translator, key).is_none())
    {
        let text = "Kafka enforced no ACLs, and --secure does; create them, or give --set \
                    allow.everyone.if.no.acl.found=true";
        translator.warn(&Origin::Default(decides[0]), text);
    }
}

/// Kafka reads no `ssl.*` and `sasl.*` for plain listeners, and Kerberos' settings only for GSSAPI, which is
/// refused by itself.
fn drop_unused(translator: &mut Translator<'_>, listeners: &Listeners) {
    let has_sasl = listeners.clients.iter().any(Listener::has_sasl);
    let is_unused = |key: &String, setting: &mut Setting| match Verdict::of_broker_key(key, &setting.value) {
        Verdict::Harmless(_) => false,
        _ if key.starts_with("sasl.kerberos.") => true,
        _ if key.starts_with("sasl.") && !has_sasl && setting.value.contains("GSSAPI") => true,
        _ => (key.starts_with("sasl.") || key.starts_with("ssl.")) && !listeners.is_any_secured(),
    };

    for (_, setting) in translator.settings.extract_if(.., is_unused).collect::<Vec<_>>() {
        translator.warn(&setting.origin, "no listener uses it, so it is ignored, as by Kafka");
    }
}

/// A config's effective value.
pub(super) fn value(translator: &Translator<'_>, key: &str) -> Option<String> {
    let theirs = translator.settings.get(key).map(|setting| &setting.value);
    translator.input.given.configs.get(key).or(theirs).filter(|value| !value.is_empty()).cloned()
}

pub(super) fn listener_value(translator: &Translator<'_>, listener: &Listener, key: &str) -> Option<String> {
    value(translator, &(listener.prefix() + key)).or_else(|| value(translator, key))
}

/// The keys that end in `name`, apart from those of the controller and those that `--set` replaces.
fn keys_of(translator: &Translator<'_>, listeners: &Listeners, name: &str) -> Vec<String> {
    let is_ours = |key: &&String| match key.strip_prefix("listener.name.") {
        Some(rest) => {
            key.ends_with(name) && !listeners.is_controller(rest.split('.').next().unwrap_or_default())
        }
        None => *key == name,
    };
    let keys = translator.settings.keys().filter(is_ours);
    keys.filter(|key| !translator.input.given.configs.contains_key(*key)).cloned().collect()
}

fn mechanisms(translator: &mut Translator<'_>, listeners: &Listeners, is_bitnami: bool) {
    for listener in listeners.clients.iter().filter(|listener| listener.has_sasl()) {
        let is_theirs = !translator.input.given.configs.contains_key("listeners");
        if is_theirs && !is_bitnami && listener_value(translator, listener, ENABLED).is_none() {
            let text = format!(
                "it is GSSAPI on {}, and Loggos has no Kerberos; name other mechanisms",
                listener.name
            );
            translator.reject(&Origin::Default(ENABLED), text);
        }
    }

    for key in keys_of(translator, listeners, ENABLED) {
        let is_known = |name: &&str| MECHANISMS.iter().any(|known| known.eq_ignore_ascii_case(name));
        let Some(unknown) = translator.settings[&key].items().find(|name| !is_known(name)) else { continue };
        let text = if unknown.eq_ignore_ascii_case("GSSAPI") {
            format!("GSSAPI: {NO_KERBEROS}")
        } else {
            format!("{unknown} is not one of {}", MECHANISMS.join(", "))
        };
        if let Some(setting) = translator.take(&key) {
            translator.reject(&setting.origin, text);
        }
    }
}

/// Checks each `sasl.jaas.config`.
fn inline_modules(translator: &mut Translator<'_>, listeners: &Listeners) {
    for key in keys_of(translator, listeners, JAAS) {
        let Some(setting) = translator.take(&key) else { continue };
        if module(translator, &setting.origin, &setting.value).is_none() {
            continue;
        }

        // `listener.name.LISTENER.MECHANISM.sasl.jaas.config`
        if key.split('.').count() >= 7 {
            translator.add(&key, setting);
        } else {
            let text = "it is ignored, as by Kafka, without the prefix listener.name.LISTENER.MECHANISM.";
            translator.warn(&setting.origin, text);
        }
    }
}

/// Parses a login module, and reports one that Loggos doesn't have.
fn module(translator: &mut Translator<'_>, origin: &Origin, text: &str) -> Option<LoginModule> {
    let problem = match jaas::parse(text) {
        Ok(module) if MODULES.contains(&module.class.as_str()) => return Some(module),
        Ok(module) if module.class.contains("Krb5") => NO_KERBEROS.to_owned(),
        Ok(module) => format!("Loggos can't load {}; it has Kafka's own login modules", module.class),
        Err(error) => error.to_string(),
    };
    translator.reject(origin, problem);
    None
}

/// Takes the users for PLAIN from the file that `java.security.auth.login.config` names.
fn jaas_file(translator: &mut Translator<'_>, listeners: &Listeners, named: Option<Setting>) {
    let Some(Setting { origin, value: path }) = named else { return };
    if !listeners.clients.iter().any(Listener::has_sasl) {
        translator.warn(&origin, "no listener has SASL, so its JAAS file is ignored, as by Kafka");
        return;
    }

    let sections = match translator.read(Path::new(&path)) {
        Ok(text) => sections(&text),
        Err(error) => {
            translator.reject(&origin, format!("can't read {path}: {error}"));
            return;
        }
    };
    translator.no_effect(&origin, format!("only the users for PLAIN in {path} apply"));

    for listener in listeners.clients.iter().filter(|listener| listener.has_sasl()) {
        let own = sections.get(&format!("{}.KafkaServer", listener.name.to_ascii_lowercase()));
        for text in own.or(sections.get("KafkaServer")).into_iter().flatten() {
            if let Some(module) = module(translator, &origin, text)
                && module.class == PLAIN_MODULE
            {
                let users = module.options.iter().filter(|(name, _)| name.starts_with("user_"));
                let users = users.map(|(name, password)| (name.clone(), password.expose()));
                add_users(translator, &origin, listener, users);
            }
        }
    }
}

/// The login modules of each section of a JAAS file, without comments.
fn sections(text: &str) -> BTreeMap<String, Vec<String>> {
    let mut sections = BTreeMap::<_, Vec<_>>::new();
    let mut name: Option<String> = None;
    let mut piece = String::new();
    let mut rest = text;

    while let Some(sign) = rest.chars().next() {
        let mut length = sign.len_utf8();
        match sign {
            '/' if rest.starts_with("//") => length = rest.find('\n').unwrap_or(rest.len()),
            '/' if rest.starts_with("/*") => length = rest[2..].find("*/").map_or(rest.len(), |end| end + 4),
            '"' | '\'' => {
                let mut is_escaped = false;
                let end = rest[1..].find(|next: char| {
                    let is_end = next == sign && !is_escaped;
                    is_escaped = next == '\\' && !is_escaped;
                    is_end
                });
                length = end.map_or(rest.len(), |end| end + 2);
                piece.push_str(&rest[..length]);
            }
            '{' => name = Some(std::mem::take(&mut piece).trim().trim_matches('"').to_owned()),
            ';' | '}' => {
                let module = std::mem::take(&mut piece);
                if let Some(name) = &name
                    && !module.trim().is_empty()
                {
                    sections.entry(name.clone()).or_default().push(module);
                }
                if sign == '}' {
                    name = None;
                }
            }
            _ => piece.push(sign),
        }
        rest = &rest[length..];
    }
    sections
}

fn bitnami_users(translator: &mut Translator<'_>, listeners: &Listeners) {
    let users = translator.take("client.users");
    let passwords = translator.take("client.passwords");
    let Some(origin) = users.as_ref().or(passwords.as_ref()).map(|setting| setting.origin.clone()) else {
        return;
    };

    let words = |setting: &Option<Setting>| -> Vec<String> {
        let words = setting.iter().flat_map(|setting| setting.value.split([',', ';', ' ']));
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    let names = words(&users);
    let secrets = words(&passwords);
    if names.len() != secrets.len() {
        translator
            .reject(&origin, "give one password in KAFKA_CLIENT_PASSWORDS for each of KAFKA_CLIENT_USERS");
        return;
    }

    for listener in listeners.clients.iter().filter(|listener| listener.has_sasl()) {
        let users =
            names.iter().zip(&secrets).map(|(name, secret)| (format!("user_{name}"), secret.as_str()));
        add_users(translator, &origin, listener, users);
    }

    translator
        .warn(&origin, "these users log in by PLAIN on a SASL listener; for SCRAM, run `loggos user create`");
    if let Some(passwords) = passwords {
        translator.no_effect(&passwords.origin, "it goes with KAFKA_CLIENT_USERS");
    }
}

/// Sets a listener's users for PLAIN, unless it has its own.
fn add_users<'a>(
    translator: &mut Translator<'_>,
    origin: &Origin,
    listener: &Listener,
    users: impl Iterator<Item = (String, &'a str)>,
) {
    let key = format!("{}plain.{JAAS}", listener.prefix());
    if value(translator, &key).is_none() {
        translator.add(&key, Setting { origin: origin.clone(), value: plain_module(users) });
    }
}

fn plain_module<'a>(options: impl Iterator<Item = (String, &'a str)>) -> String {
    let options: Vec<_> =
        options.map(|(name, value)| format!("{}={}", jaas::quote(&name), jaas::quote(value))).collect();
    format!("{PLAIN_MODULE} required {};", options.join(" "))
}

/// Here PLAIN also admits the SCRAM users, whom Kafka keeps out of a listener without SCRAM.
fn exclude_scram_users(translator: &mut Translator<'_>, listeners: &Listeners) {
    for listener in listeners.clients.iter().filter(|listener| listener.has_sasl()) {
        let enabled = listener_value(translator, listener, ENABLED);
        if enabled.is_some_and(|names| !names.to_ascii_uppercase().contains("SCRAM"))
            && let Some(setting) = translator.settings.get_mut(&format!("{}plain.{JAAS}", listener.prefix()))
            && let Ok(module) = jaas::parse(&setting.value)
        {
            let options = module.options.iter().map(|(name, value)| (name.clone(), value.expose()));
            setting.value = plain_module(options.chain([("fixed_users_only".to_owned(), "true")]));
        }
    }
}

/// KRaft needs the anonymous user as a super user, for a controller listener without logins. Loggos doesn't,
/// so it is dropped where no client depends on it.
fn super_users(translator: &mut Translator<'_>, listeners: &Listeners) {
    let requires_login = |listener: &Listener| {
        let client_auth = listener_value(translator, listener, CLIENT_AUTH).unwrap_or_default();
        listener.has_sasl() || listener.has_tls() && client_auth.eq_ignore_ascii_case("required")
    };
    let all_log_in = !listeners.clients.is_empty() && listeners.clients.iter().all(requires_login);
    if !all_log_in && value(translator, "authorizer.class.name").is_some() {
        return;
    }

    let Some(mut setting) = translator.take("super.users") else { return };
    let users: Vec<_> = setting.value.split(';').map(str::trim).collect();
    if users.contains(&ANONYMOUS) {
        translator
            .no_effect(&setting.origin, format!("{ANONYMOUS} is left out, since servers don't need it"));
        setting.value = users.into_iter().filter(|user| *user != ANONYMOUS).collect::<Vec<_>>().join(";");
    }
    if !setting.value.is_empty() {
        translator.add("super.users", setting);
    }
}
