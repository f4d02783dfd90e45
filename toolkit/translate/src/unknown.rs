//! A key without a translation is a warning, unless it looks like security.

use crate::finding::Origin;
use crate::translator::Translator;

/// How the words of a security setting begin.
const SECURITY_WORDS: &[&str] = &[
    "acl",
    "allowlist",
    "auth",
    "blacklist",
    "cert",
    "cipher",
    "credential",
    "deny",
    "digest",
    "encrypt",
    "fips",
    "gssapi",
    "jaas",
    "jwks",
    "jwt",
    "kerberos",
    "keystore",
    "keytab",
    "krb",
    "ldap",
    "login",
    "mtls",
    "oauth",
    "passw",
    "permission",
    "principal",
    "rbac",
    "sasl",
    "scram",
    "secret",
    "secur",
    "ssl",
    "super",
    "tls",
    "token",
    "truststore",
    "unification",
    "x509",
];
/// How many typos a suggestion may be away.
const TYPOS_MAX: usize = 2;

/// Whether ignoring this key could let somebody in.
pub(crate) fn looks_like_security(key: &str) -> bool {
    // The key in lower case, with a dot between its words, also those of camelCase.
    let mut words = String::new();
    for (before, sign) in std::iter::once(' ').chain(key.chars()).zip(key.chars()) {
        if before.is_lowercase() && sign.is_uppercase() {
            words.push('.');
        }
        words.push(if sign.is_alphanumeric() { sign.to_ascii_lowercase() } else { '.' });
    }

    // Policies and interceptors are classes that reject requests.
    ["policy.class", "interceptor.class"].iter().any(|part| words.contains(part))
        || words.split('.').any(|word| SECURITY_WORDS.iter().any(|start| word.starts_with(start)))
}

/// Reports `key`, which may be a typo for one of `known`.
pub(crate) fn report(
    translator: &mut Translator<'_>,
    origin: &Origin,
    key: &str,
    known: impl Iterator<Item = &'static str>,
) {
    if key.starts_with([';', '/']) {
        translator.no_effect(origin, "it is meant as a comment");
        return;
    }

    let lower = key.to_ascii_lowercase();
    let distances = known.map(|name| (strsim::osa_distance(&lower, &name.to_ascii_lowercase()), name));
    let similar = distances.min().filter(|(typos, _)| *typos <= TYPOS_MAX.min(key.len() / 4));
    let hint = similar.map(|(_, name)| format!("; did you mean {name}?")).unwrap_or_default();

    if looks_like_security(key) || similar.is_some_and(|(_, name)| looks_like_security(name)) {
        let text = "Loggos has no such security setting, and ignoring it could let clients in; remove it \
                    once the server is protected otherwise, as by --secure";
        translator.reject(origin, format!("{text}{hint}"));
    } else {
        translator.warn(origin, format!("Loggos has no such setting, and ignores it{hint}"));
    }
}
