//! Errors are types, and not strings.

use std::collections::BTreeSet;

use crate::sources::{code_lines, is_test, production};

/// The only production code whose error may be a `String`, by file and item.
const STRING_ERRORS: &[(&str, &[&str])] = &[
    // The user docs show it.
    ("client/registry/src/session/security.rs", &["from_file"]),
    // Their callers only pass the message on.
    ("protocol/src/acl.rs", &["Err", "Error", "from_code", "from_str", "from_wire", "try_from"]),
    ("protocol/src/quota.rs", &["from_components"]),
    // Value parsers, whose errors clap only prints.
    ("toolkit/runtime/src/options.rs", &["address", "compression", "pair", "topic_name"]),
    ("toolkit/runtime/src/share.rs", &["parse"]),
    ("tools/commands/src/group.rs", &["group_name"]),
    ("tools/commands/src/group_reset.rs", &["topic_partitions"]),
    ("tools/commands/src/registry.rs", &["path"]),
    ("tools/commands/src/user/grants.rs", &["application_id", "topic_pattern"]),
    ("tools/access/src/acl.rs", &["principal"]),
    ("tools/access/src/quota.rs", &["byte_rate", "number"]),
];

/// The names of the functions and type aliases that use `String` as an error type.
fn string_errors(text: &str) -> Vec<String> {
    let code = code_lines(text).map(|(_, line)| line.trim()).collect::<Vec<_>>().join(" ").replace("->", "");
    let has_string_error = |arguments: &str| {
        let mut depth = 1;
        let end = arguments.find(|character| {
            depth += i32::from(character == '<') - i32::from(character == '>');
            depth == 0
        });
        arguments[..end.unwrap_or(0)].trim_end_matches([',', ' ']).ends_with(", String")
    };
    let item_before = |at: usize| {
        let start = ["fn ", "type "]
            .iter()
            .filter_map(|keyword| Some(code[..at].rfind(keyword)? + keyword.len()))
            .max();
        code[start.unwrap_or(at)..].split(['(', '<', ' ']).next().unwrap_or_default().to_owned()
    };
    let results =
        code.match_indices("Result<").filter(|(at, name)| has_string_error(&code[at + name.len()..]));
    let associated = code
        .match_indices(" = String;")
        .filter(|(at, _)| ["Err", "Error"].contains(&item_before(*at).as_str()));
    results.chain(associated).map(|(at, _)| item_before(at)).collect()
}

#[test]
fn errors_are_types_and_not_strings() {
    let sample =
        "fn a() -> Result<\n(),\nString,\n> {}\nfn b() -> Result<Map<u8, String>, E> {}\ntype Err = String;";
    assert_eq!(string_errors(sample), ["a", "Err"]);
    let found: BTreeSet<_> = production()
        .filter(|(file, _)| !is_test(file))
        .flat_map(|(file, text)| {
            string_errors(text).into_iter().map(|item| (file.display().to_string(), item))
        })
        .collect();
    let allowed: BTreeSet<_> = STRING_ERRORS
        .iter()
        .flat_map(|&(file, items)| items.iter().map(move |&item| (file.to_owned(), item.to_owned())))
        .collect();
    let broken: Vec<_> = found.symmetric_difference(&allowed).collect();
    assert!(broken.is_empty(), "use an error enum, or remove a stale entry of STRING_ERRORS: {broken:?}");
}
