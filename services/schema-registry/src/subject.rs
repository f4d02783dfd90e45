//! Subjects and their contexts. In `:.eu:orders-value` the context is `:.eu:`; the default context is
//! empty. Pure.

/// The longest name of a new subject.
const BYTES_MAX: usize = 1024;
/// As a prefix, it selects the subjects of all contexts.
pub const ALL_CONTEXTS: &str = ":*:";
/// The context whose config and mode apply in all contexts that have none.
pub const GLOBAL_CONTEXT: &str = ":.__GLOBAL:";

/// The context, and the name within it.
pub fn split(subject: &str) -> (&str, &str) {
    match subject.strip_prefix(":.").map(|rest| rest.find(':')) {
        Some(Some(length)) => subject.split_at(length + ":.:".len()),
        Some(None) => (subject, ""),
        None => ("", subject),
    }
}

pub fn context(subject: &str) -> &str {
    split(subject).0
}

/// The scopes from which `scope` inherits its config and mode, the nearest first. Confluent's order ends at
/// the global context; the default context follows because stored subjects rely on it.
pub(crate) fn wider_scopes(scope: &str) -> [&str; 3] {
    [context(scope), GLOBAL_CONTEXT, ""]
}

/// The one spelling of a subject, which is in `context` unless it names its own.
pub fn qualify(context: &str, subject: &str) -> String {
    match split(subject) {
        ("", name) => format!("{context}{name}"),
        (":.:" | ":.", name) => name.to_owned(),
        (own, _) if !own.ends_with(':') => format!("{own}:"),
        _ => subject.to_owned(),
    }
}

/// Whether a subject is among those that a list's `subjectPrefix` selects.
pub(crate) fn has_prefix(subject: &str, prefix: &str) -> bool {
    let (own, name) = split(subject);
    match prefix.strip_prefix(ALL_CONTEXTS) {
        Some(prefix) => name.starts_with(prefix),
        None => own == context(prefix) && subject.starts_with(prefix),
    }
}

pub(crate) fn is_valid(subject: &str) -> bool {
    let (own, name) = split(subject);
    let is_ambiguous = own == ":.:" || name.starts_with(":.") || name.starts_with(ALL_CONTEXTS);
    !name.is_empty() && !is_ambiguous && subject.len() <= BYTES_MAX && !subject.contains(char::is_control)
}
