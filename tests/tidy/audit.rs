//! The manual says for each request and route that changes something whether the audit log records it.

use std::collections::BTreeMap;
use std::path::Path;

use crate::sources::{SOURCES, lines_before_tests, production, root};

const PAGE: &str = "docs/reference/audit-log.md";
const API_TABLE: &str = "broker/src/api/mod.rs";
const SCHEMA_ROUTES: &str = "services/schema-registry/src/api/write.rs";
const CONSOLE_ACTIONS: &str = "services/console/src/actions/mod.rs";

/// The requests that change nothing, beside those with `Describe` or `List` in their names.
const READS: [&str; 5] = ["ApiVersions", "Fetch", "FindCoordinator", "OffsetFetch", "OffsetForLeaderEpoch"];
/// The requests whose handlers audit some changes, although their rows lack the option `audited`.
const AUDITED_BY_HANDLER: [&str; 3] = ["Metadata", "OffsetCommit", "StreamsGroupHeartbeat"];

/// Whether the page calls a request or route audited, by its name. A route's parameters become `*`.
fn documented() -> BTreeMap<String, bool> {
    let page = std::fs::read_to_string(root().join(PAGE)).expect("the page exists");
    let (_, table) = page.split_once("| Request or route | Audited |\n").expect("the page has the table");

    let mut documented = BTreeMap::new();
    for row in table.lines().skip(1).take_while(|line| line.starts_with('|')) {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        let is_audited = cells[2].starts_with("Yes");
        assert!(is_audited || cells[2].starts_with("No"), "{row}");

        for name in cells[1].split('`').skip(1).step_by(2) {
            documented.insert(without_parameters(name), is_audited);
        }
    }
    documented
}

fn without_parameters(route: &str) -> String {
    let segments = route.split('/').map(|segment| if segment.starts_with('{') { "*" } else { segment });
    Vec::from_iter(segments).join("/")
}

/// The paths that a slice pattern such as `"topics", name, "delete"` matches, without an optional rest.
fn paths_of(pattern: &str) -> Vec<String> {
    let mut paths = vec![String::new()];
    for segment in pattern.split(',').filter(|segment| !segment.contains("..")) {
        let mut names = Vec::from_iter(segment.split('"').skip(1).step_by(2));
        if names.is_empty() {
            names.push("*");
        }
        paths =
            paths.iter().flat_map(|path| names.iter().map(move |name| format!("{path}/{name}"))).collect();
    }
    paths
}

/// The text of a file from `start` on.
fn source_from(file: &str, start: &str) -> &'static str {
    SOURCES[Path::new(file)].split_once(start).unwrap_or_else(|| panic!("{file} lacks {start}")).1
}

/// The routes of other methods than GET, as `METHOD /path`.
fn changing_routes() -> Vec<String> {
    let mut routes = Vec::new();
    for line in production().flat_map(|(_, text)| lines_before_tests(text)) {
        let Some((path, handlers)) = line.split_once(".route(\"").and_then(|(_, rest)| rest.split_once('"'))
        else {
            continue;
        };
        for method in ["post", "put", "patch", "delete"] {
            if handlers.contains(&format!("{method}(")) {
                routes.push(format!("{} {}", method.to_uppercase(), without_parameters(path)));
            }
        }
    }

    for line in
        source_from(SCHEMA_ROUTES, "match (method").lines().filter(|line| line.starts_with("        (\""))
    {
        let (methods, rest) = line.split_once(", [").expect("a method and a path");
        let (pattern, _) = rest.split_once(']').expect("the end of the path");
        for method in methods.split('"').skip(1).step_by(2) {
            routes.extend(paths_of(pattern).iter().map(|path| format!("{method} {path}")));
        }
    }

    for line in source_from(CONSOLE_ACTIONS, "Ok(match *path").lines() {
        if let Some((pattern, _)) = line.strip_prefix("        [").and_then(|rest| rest.split_once(']')) {
            routes.extend(paths_of(pattern).iter().map(|path| format!("POST /api{path}")));
        }
    }
    routes
}

#[test]
fn the_table_says_which_changing_requests_are_audited() {
    let documented = documented();
    let (table, _) = source_from(API_TABLE, "table::api_keys! {").split_once("\n}").expect("the table's end");
    let rows = Vec::from_iter(table.split(';').filter_map(|row| row.trim().split_once("Request:")));
    assert!(rows.len() > 50, "the table of API keys has another form");

    for (name, options) in rows {
        let is_audited = options.ends_with(" audited") || AUDITED_BY_HANDLER.contains(&name);
        let is_read = name.contains("Describe") || name.starts_with("List") || READS.contains(&name);
        match documented.get(name) {
            Some(said) => assert_eq!(*said, is_audited, "{PAGE} is wrong about {name}"),
            None => assert!(is_read && !is_audited, "{PAGE} doesn't say whether {name} is audited"),
        }
    }
}

#[test]
fn the_table_has_every_changing_route() {
    let documented = documented();
    let mut routes = changing_routes();
    for known in ["POST /groups/*/offsets", "PUT /mode", "POST /api/cell/remove"] {
        assert!(routes.iter().any(|route| route == known), "{known} is declared in another form");
    }

    routes.retain(|route| !documented.contains_key(route));
    assert!(routes.is_empty(), "{PAGE} doesn't say whether these are audited: {routes:#?}");
}
