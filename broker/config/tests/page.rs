//! Checks the tables of docs/reference/configuration.md. `LOGGOS_CONFIGURATION_PAGE=write` regenerates them.

use std::path::Path;

use loggos_config::keys::{
    BROKER_KEYS, GROUP_KEYS, IGNORED_KEYS, LISTENER_KEYS, OPTION_KEYS, REMOVED_TOPIC_CONFIGS, TOPIC_KEYS,
};
use loggos_config::{Key, UpdateMode};

const PAGE: &str = "../../docs/reference/configuration.md";

fn default(key: &Key) -> &str {
    match key.default {
        Some("") => "(empty)",
        Some(default) => default,
        None => "",
    }
}

fn listed(names: impl Iterator<Item = &'static str>) -> String {
    names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

fn overridable(head: &str, keys: &[Key]) -> String {
    let row = |key: &Key| {
        let broker = listed(key.synonyms.iter().map(|synonym| synonym.name));
        format!("| `{}` | {} | {broker} | {} |", key.name, default(key), key.doc)
    };
    let head = [head, "|---|---|---|---|"].map(str::to_owned);
    head.into_iter().chain(keys.iter().map(row)).collect::<Vec<_>>().join("\n")
}

/// Whether a broker config's row would only repeat that of its topic config or group config.
fn is_plain_default(key: &Key) -> bool {
    let has_owner = key.doc.ends_with(" of topics.") || key.doc.ends_with(" of groups.");
    let has_own_rule = key.is_agreed || key.update_mode == UpdateMode::ReadOnly;
    key.doc.starts_with("Default ") && has_owner && !has_own_rule
}

fn brokers() -> String {
    let row = |key: &Key| {
        let when = if key.update_mode == UpdateMode::ReadOnly { " Read at startup." } else { "" };
        let agreed = if key.is_agreed { " [Agreed](#agreed-broker-configs)." } else { "" };
        format!("| `{}` | {} | {}{when}{agreed} |", key.name, default(key), key.doc)
    };
    let head = ["| config | default | meaning |", "|---|---|---|"].map(str::to_owned);
    let keys = BROKER_KEYS.iter().filter(|key| !is_plain_default(key));
    head.into_iter().chain(keys.map(row)).collect::<Vec<_>>().join("\n")
}

fn listeners() -> String {
    let row = |key: &Key| format!("| `{}` | {} | {} |", key.name, default(key), key.doc);
    let head = ["| listener config | default | meaning |", "|---|---|---|"].map(str::to_owned);
    head.into_iter().chain(LISTENER_KEYS.iter().map(row)).collect::<Vec<_>>().join("\n")
}

fn ignored() -> String {
    let mut reasons: Vec<&str> = IGNORED_KEYS.iter().map(|key| key.doc).collect();
    reasons.sort_unstable();
    reasons.dedup();
    let row = |reason: &&str| {
        let names = listed(IGNORED_KEYS.iter().filter(|key| key.doc == *reason).map(|key| key.name));
        format!("| {names} | {reason} |")
    };
    let head = ["| configs | why |", "|---|---|"].map(str::to_owned);
    head.into_iter().chain(reasons.iter().map(row)).collect::<Vec<_>>().join("\n")
}

fn options() -> String {
    let row = |key: &Key| match key.update_mode {
        UpdateMode::ByOption(option) => format!("| `{}` | `{option}` | {} |", key.name, key.doc),
        _ => unreachable!("all of them are set by options"),
    };
    let head = ["| config | set by | meaning |", "|---|---|---|"].map(str::to_owned);
    head.into_iter().chain(OPTION_KEYS.iter().map(row)).collect::<Vec<_>>().join("\n")
}

/// The page with `table` in place of the one that has the same head.
fn with_table(page: &str, table: &str) -> String {
    let head = table.lines().next().expect("a table has a head");
    let at = page.find(head).unwrap_or_else(|| panic!("{PAGE} has no table {head}"));
    let end = page[at..].find("\n\n").map_or(page.trim_end().len(), |length| at + length);
    format!("{}{table}{}", &page[..at], &page[end..])
}

#[test]
fn the_page_matches_the_declarations() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    let page = std::fs::read_to_string(&path).expect("the page");
    let topics = overridable("| config | default | broker-wide names | meaning |", TOPIC_KEYS);
    let groups = overridable("| group config | default | broker-wide name | meaning |", GROUP_KEYS);
    let tables = [topics, groups, brokers(), listeners(), ignored(), options()];
    let expected = tables.iter().fold(page.clone(), |page, table| with_table(&page, table));
    if std::env::var("LOGGOS_CONFIGURATION_PAGE").is_ok_and(|mode| mode == "write") {
        std::fs::write(&path, &expected).expect("a page");
        return;
    }
    for (expected, found) in expected.lines().zip(page.lines()) {
        assert_eq!(expected, found, "{PAGE} (LOGGOS_CONFIGURATION_PAGE=write fixes it)");
    }
    assert_eq!(expected.len(), page.len());
    assert!(REMOVED_TOPIC_CONFIGS.iter().all(|name| page.contains(name)));
}
