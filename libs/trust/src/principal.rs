//! Principals, and their names from certificates: the subject as Java's `X500Principal.getName()` writes it,
//! which is the text in existing ACLs, and Kafka's `ssl.principal.mapping.rules`. Pure.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use regex::{Captures, Regex};
use x509_parser::asn1_rs::{Any, Tag, ToDer};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The attribute types that RFC 2253 names. All others are written as numbers, with their values in hex.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Kafka's user name for a client without a login.
const ANONYMOUS: &str = "ANONYMOUS";

/// How [`Principal::Server`] is shown. The console recognises the cluster's own connections by it.
#[doc(hidden)]
pub const SERVER: &str = "Server";

/// The principal that requests are authorized as.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Principal {
    /// A client that must log in and has not. It is denied everything, whatever the mode and the ACLs.
    Unauthenticated,
    /// A client without a login on a port where that is optional: `User:ANONYMOUS` until security is
    /// required, and unauthenticated from then on.
    #[default]
    Guest,
    /// A user, by the name after `User:`.
    User(Arc<str>),
    /// A server of this cluster, or a tool that has its secret. It may do anything and has no quotas.
    Server,
}

impl Principal {
    /// The user of that name.
    pub fn user(name: &str) -> Self {
        Self::User(name.into())
    }

    /// A client of a listener that is configured to have no login.
    pub fn anonymous() -> Self {
        Self::user(ANONYMOUS)
    }

    /// The user name that ACLs and quotas are looked up by.
    pub fn name(&self) -> &str {
        match self {
            Self::User(name) => name,
            _ => ANONYMOUS,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server => f.write_str(SERVER),
            _ => write!(f, "User:{}", self.name()),
        }
    }
}

/// The subject of a DER certificate in Java's form of RFC 2253.
pub fn subject(certificate: &[u8]) -> Option<String> {
    distinguished_name(parse_x509_certificate(certificate).ok()?.1.subject())
}

/// The common name in the subject of a DER certificate.
pub fn common_name(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    string(certificate.subject().iter_common_name().next()?.attr_value())
}

/// When a DER certificate is valid, in seconds since 1970.
pub fn validity(certificate: &[u8]) -> Option<std::ops::RangeInclusive<i64>> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    Some(certificate.validity().not_before.timestamp()..=certificate.validity().not_after.timestamp())
}

fn distinguished_name(name: &X509Name<'_>) -> Option<String> {
    let parts =
        name.iter().map(|part| Some(part.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+")));
    let mut parts: Vec<String> = parts.collect::<Option<_>>()?;
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let oid = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    if let Some(keyword) = keyword
        && let Some(value) = string(attribute.attr_value())
    {
        return Some(format!("{keyword}={}", escape(&value)));
    }

    let der = attribute.attr_value().to_der_vec().ok()?;
    Some(format!("{}=#{}", keyword.unwrap_or(&oid), hex::encode(der)))
}

fn string(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => encoding_rs::UTF_16BE
            .decode_without_bom_handling_and_without_replacement(value.data)
            .map(Into::into),
        _ => None,
    }
}

fn escape(value: &str) -> String {
    let blanks = [' ', '\r'];
    let inner = value.len() - value.trim_start_matches(blanks).len()..value.trim_end_matches(blanks).len();
    let escaped = value.char_indices().map(|(at, character)| match character {
        '\0' => "\\00".to_owned(),
        _ if ",=+<>#;\"\\".contains(character) || !inner.contains(&at) => format!("\\{character}"),
        _ => character.to_string(),
    });
    escaped.collect()
}

/// A list of `RULE:pattern/replacement/[L|U]` and `DEFAULT`. The first that matches a whole subject names the
/// user.
#[derive(Clone, Debug)]
pub struct MappingRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace { pattern: Regex, replacement: String, case: fn(&str) -> String },
}

impl MappingRules {
    /// The user name for a subject; `None` if no rule matches, or the name would be empty.
    pub fn apply(&self, subject: &str) -> Option<String> {
        let name = self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace { pattern, replacement, case } => {
                Some(case(&expand(replacement, &pattern.captures(subject)?)))
            }
        });
        name.filter(|name| !name.is_empty())
    }
}

/// Why mapping rules can't be read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RuleError {
    /// The text from the malformed rule on.
    #[error("'{0}' starts with neither DEFAULT nor RULE:pattern/replacement/[L|U]")]
    Malformed(String),
    /// A pattern is no regular expression.
    #[error(transparent)]
    Pattern(#[from] regex::Error),
}

impl FromStr for MappingRules {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let mut rules = Vec::new();
        let mut rest = if text.trim().is_empty() { "DEFAULT" } else { text.trim() };
        while !rest.is_empty() {
            // Kafka skips empty rules.
            if let Some(after) = rest.strip_prefix(',') {
                rest = after.trim_start();
                continue;
            }

            let (rule, after) = parse_rule(rest)?;
            rules.push(rule);
            rest = after.trim_start();
        }
        Ok(Self(rules))
    }
}

/// The first rule, and the text after its comma.
fn parse_rule(text: &str) -> Result<(Rule, &str), RuleError> {
    let malformed = || RuleError::Malformed(text.to_owned());
    let Some(rest) = text.strip_prefix("RULE:") else {
        let (word, rest) = text.split_once(',').unwrap_or((text, ""));
        return if word.trim() == "DEFAULT" { Ok((Rule::Default, rest)) } else { Err(malformed()) };
    };

    let (pattern, rest) = split_at_slash(rest).ok_or_else(malformed)?;
    let (replacement, rest) = split_at_slash(rest).ok_or_else(malformed)?;
    let (flag, rest) = rest.split_once(',').unwrap_or((rest, ""));
    let case: fn(&str) -> String = match flag.trim() {
        "" => str::to_owned,
        "L" => str::to_lowercase,
        "U" => str::to_uppercase,
        _ => return Err(malformed()),
    };

    let pattern = Regex::new(&format!("^(?:{pattern})$"))?;
    Ok((Rule::Replace { pattern, replacement: replacement.to_owned(), case }, rest))
}

/// Splits at the first slash that no backslash escapes.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut characters = text.char_indices();
    loop {
        match characters.next()? {
            (at, '/') => return Some((&text[..at], &text[at + 1..])),
            (_, '\\') => _ = characters.next(),
            _ => {}
        }
    }
}

/// Java's replacement syntax, in which `$1_a` is group 1 and `_a`. A group that doesn't exist stays as
/// written.
fn expand(replacement: &str, groups: &Captures<'_>) -> String {
    let mut expanded = String::new();
    let mut rest = replacement.chars();
    while let Some(character) = rest.next() {
        match (character, reference(rest.as_str(), groups)) {
            ('\\', _) => expanded.extend(rest.next()),
            ('$', Some((group, after))) => {
                expanded.push_str(group);
                rest = after.chars();
            }
            _ => expanded.push(character),
        }
    }
    expanded
}

/// The group that `text` starts by naming, and the text after the name.
fn reference<'a>(text: &'a str, groups: &Captures<'a>) -> Option<(&'a str, &'a str)> {
    let (group, rest) = match text.strip_prefix('{') {
        Some(named) => named.split_once('}').map(|(name, rest)| (groups.name(name), rest))?,
        None => (0..groups.len())
            .rev()
            .find_map(|index| Some((groups.get(index), text.strip_prefix(&index.to_string())?)))?,
    };
    Some((group.map_or("", |group| group.as_str()), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_names_the_user() {
        let rules =
            "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/L,\n RULE:CN=([^,]*),OU=(a\\/b)/$1_at\\/$2$3/U , DEFAULT";
        let rules: MappingRules = rules.parse().unwrap();
        assert_eq!(rules.apply("CN=Duke,OU=ServiceUsers,O=Org").unwrap(), "duke");
        assert_eq!(rules.apply("CN=duke,OU=a/b").unwrap(), "DUKE_AT/A/B$3");
        assert_eq!(rules.apply("CN=duke,OU=a/b,C=US").unwrap(), "CN=duke,OU=a/b,C=US");
        assert_eq!("RULE:CN=a/b/".parse::<MappingRules>().unwrap().apply("CN=ab"), None);
    }

    #[test]
    fn empty_rules_are_skipped_and_name_no_user() {
        let rules: MappingRules = ", RULE:CN=(a)/$1/U,, ,DEFAULT,".parse().unwrap();
        assert_eq!(["CN=a", "CN=b"].map(|subject| rules.apply(subject).unwrap()), ["A", "CN=b"]);
        assert_eq!(",".parse::<MappingRules>().unwrap().apply("CN=a"), None);
    }

    #[test]
    fn a_malformed_rule_is_rejected() {
        for rules in ["default", "DEFAULT/L", "RULE:a/b", "RULE:a/b/LU", "RULE:(/b/", "rule:a/b/"] {
            assert!(rules.parse::<MappingRules>().is_err(), "{rules}");
        }
    }
}
