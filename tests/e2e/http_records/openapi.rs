//! Keeps `/openapi.json` true: each operation succeeds with a response of its schema, and the server has no
//! other method or route beside them.

use std::collections::BTreeSet;

use loggos_harness::root;
use serde_json::{Value, json};

use super::fixture::Site;

const METHODS: [&str; 4] = ["post", "put", "get", "delete"];
const SCHEMA: &str = r#""string""#;

fn resolve<'a>(description: &'a Value, item: &'a Value) -> &'a Value {
    let Some(pointer) = item["$ref"].as_str() else { return item };
    description.pointer(&pointer[1..]).unwrap_or_else(|| panic!("{pointer} is missing"))
}

/// Checks types and required fields, and that an object with described fields has no others.
fn check(description: &Value, schema: &Value, value: &Value, at: &str) {
    let schema = resolve(description, schema);
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    assert!(
        schema["type"].is_null() || schema["type"].to_string().contains(kind),
        "{at}: {value} is no {schema}"
    );
    for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        assert!(value.get(name).is_some(), "{at}: {value} lacks {name}");
    }
    for item in value.as_array().into_iter().flatten() {
        check(description, &schema["items"], item, at);
    }
    for (name, field) in value.as_object().into_iter().flatten().filter(|_| schema["properties"].is_object())
    {
        let described = schema["properties"].get(name);
        check(description, described.unwrap_or_else(|| panic!("{at}: {name} is not described")), field, at);
    }
}

#[test]
fn the_description_is_true() {
    let site = Site::open(&[]);
    let (http, description) = (&site.http, site.http.get("/openapi.json"));
    let paths = description["paths"].as_object().unwrap();
    http.lines("t", 0, "a");
    let (cursor, registered) =
        (http.get("/topics/t/records")["cursor"].clone(), http.register("s", "AVRO", SCHEMA));
    let (id, guid) = (registered["id"].to_string(), registered["guid"].as_str().unwrap());
    let fields =
        [("topic", "t"), ("partition", "0"), ("group", "g"), ("subject", "s"), ("version", "latest")];
    let fields = [&fields[..], &[("id", &id), ("guid", guid)]].concat();
    for method in METHODS {
        for (template, operations) in paths {
            let path = fields
                .iter()
                .fold(template.clone(), |path, (name, value)| path.replace(&format!("{{{name}}}"), value));
            let (verb, at) = (method.to_uppercase(), format!("{method} {template}"));
            let Some(operation) = operations.get(method) else {
                let (status, reply) = http.call(&verb, &path, &[], "");
                assert!(status == 405 || reply["error_code"] == 404, "{at} is not described: {reply}");
                continue;
            };
            let body = match template.split('/').nth(1).unwrap() {
                "topics" => json!({ "records": [{ "value": 1 }] }),
                "groups" => json!({ "cursor": cursor }),
                "config" => json!({ "compatibility": "FULL" }),
                "mode" => json!({ "mode": "READWRITE" }),
                _ => json!({ "schema": SCHEMA }),
            };
            let contents = operation["requestBody"]["content"].as_object();
            let media_type = contents.and_then(|types| types.keys().find(|name| name.contains("kafka.json")));
            let headers = Vec::from_iter(media_type.map(|name| ("Content-Type", name.as_str())));
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let parameters: Vec<_> = parameters.map(|one| resolve(&description, one)).collect();
            let query = if parameters.iter().any(|one| one["name"] == "offset") { "?offset=0" } else { "" };
            if method == "delete" && template.starts_with("/subjects") {
                http.register("s", "AVRO", SCHEMA);
            }
            let (status, reply) = http.call(&verb, &format!("{path}{query}"), &headers, body.to_string());
            let response = &operation["responses"][status.to_string()];
            assert!(status < 300 && response.is_object(), "{at}: {status} {reply}");
            let content = response["content"].as_object().and_then(|types| types.values().next());
            content.iter().for_each(|content| check(&description, &content["schema"], &reply, &at));

            // The routes for records list their parameters when they meet an unknown one.
            if template.ends_with("/records") {
                let message = http.call(&verb, &format!("{path}?unknown"), &[], "").1["message"].clone();
                let taken: BTreeSet<_> = message.as_str().unwrap().split('"').skip(1).step_by(2).collect();
                let described = parameters.iter().filter(|one| one["in"] == "query");
                assert_eq!(taken, described.filter_map(|one| one["name"].as_str()).collect(), "{at}");
            }
        }
    }

    let source = |file: &str| std::fs::read_to_string(root().join("services").join(file)).unwrap();
    for route in
        source("proxy/src/routes.rs").split(".route(\"").skip(1).filter_map(|rest| rest.split('"').next())
    {
        assert!(paths.contains_key(route) || route.ends_with("{*rest}"), "{route} is not described");
    }
    // The schema registry matches lists of segments.
    let segments: BTreeSet<&str> = paths.keys().flat_map(|path| path.split('/')).collect();
    let handlers = source("schema-registry/src/api/read.rs") + &source("schema-registry/src/api/write.rs");
    let arms = handlers
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with(['[', '(']))
        .filter_map(|line| line.split_once("=>"));
    for word in arms.flat_map(|(pattern, _)| pattern.split('"').skip(1).step_by(2)) {
        assert!(
            segments.contains(word) || METHODS.contains(&&*word.to_lowercase()),
            "/{word} is not described"
        );
    }
}
