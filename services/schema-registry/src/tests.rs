//! The pure modules together, on a log in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::acl::{Operation, Resource};
use loggos_schema::{SchemaId, Strictness};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::change::{self, Decision};
use crate::error::Error;
use crate::model::{Config, Level, Mode, NewSchema, Stored, Version};
use crate::record::Entry;
use crate::register::{self, Request, View};
use crate::rights::{Rights, Unrestricted};
use crate::state::{Catalog, Lookup, Selector};
use crate::subject;

#[derive(Default)]
struct Log {
    entries: Vec<Entry>,
    state: Catalog,
    rights: Option<Arc<dyn Rights>>,
}

impl Log {
    fn append(&mut self, entry: Entry) {
        self.state.apply(Some(&entry.key), entry.value.as_deref());
        self.entries.push(entry);
    }

    fn write<T>(&mut self, decision: Result<Decision<T>, Error>) -> Result<T, Error> {
        let Decision { outcome, entries, .. } = decision?;
        entries.into_iter().for_each(|entry| self.append(entry));
        Ok(outcome)
    }

    fn register(&mut self, subject: &str, body: Value) -> Result<Version, Error> {
        let state = self.state.clone();
        let request = Request::new(
            &state,
            subject,
            serde_json::from_value(body).expect("a schema"),
            false,
            self.rights.clone().unwrap_or_else(|| Arc::new(Unrestricted)),
        )?;
        let parsed = |schema: &Stored| Ok(Arc::new(register::parse(&state, schema, Strictness::Lenient)?));
        self.write(request.register(&View { state: &state, parsed: &parsed, in_time: &|| Ok(()) }))
    }

    fn delete(
        &mut self,
        subject: &str,
        selector: Option<Selector>,
        is_permanent: bool,
    ) -> Result<Vec<i32>, Error> {
        self.write(change::delete(&self.state, subject, selector, is_permanent))
    }

    fn set_level(&mut self, subject: &str, level: Level) {
        let config = Config { compatibility_level: Some(level), ..Config::default() };
        self.write(change::set_config(&self.state, subject, Some(&config))).expect("a config");
    }

    /// What a broker loads after compaction has also removed the tombstones.
    fn compacted(&self) -> Self {
        let last: BTreeMap<&Bytes, usize> = self.entries.iter().map(|entry| &entry.key).zip(0..).collect();
        let kept = self
            .entries
            .iter()
            .enumerate()
            .filter(|(at, entry)| last[&entry.key] == *at && entry.value.is_some());
        let mut log = Self::default();
        kept.for_each(|(_, entry)| log.append(entry.clone()));
        log
    }
}

fn fixed(size: usize) -> Value {
    json!({ "schema": format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#) })
}

#[test]
fn compaction_changes_nothing_and_no_id_gets_a_second_schema() {
    for seed in 0..20 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut log = Log::default();
        let mut given = BTreeMap::new();
        log.set_level("", Level::None);
        for _ in 0..300 {
            let subject = ["a", "b", ":.eu:a"][rng.random_range(0..3)];
            let selector = [None, Some(Selector::Latest), Some(Selector::Number(rng.random_range(1..5)))];
            match rng.random_range(0..10) {
                0..4 => {
                    let schema =
                        log.register(subject, fixed(rng.random_range(1..9))).expect("any schema").schema;
                    let known = given.entry((schema.context.clone(), schema.id)).or_insert(schema.guid);
                    assert_eq!(*known, schema.guid, "seed {seed}");
                }
                4..8 => drop(log.delete(subject, selector[rng.random_range(0..3)], rng.random())),
                8 => log.set_level(subject, Level::None),
                _ => {
                    let before = log.state.clone();
                    let after = log.compacted();
                    assert!(before.all().eq(after.state.all()), "seed {seed}");
                    assert_eq!((&before.configs, before.bytes), (&after.state.configs, after.state.bytes));
                    assert_eq!((&before.greatest_ids, 0), (&after.state.greatest_ids, after.state.skipped));
                    log = after;
                }
            }
        }
    }
}

/// schema-registry#4420
#[test]
fn each_spelling_of_a_key_gets_a_tombstone() {
    let mut log = Log::default();
    for key in [
        r#"{"subject":"a","version":1,"magic":0,"keytype":"SCHEMA"}"#,
        r#"{"keytype":"SCHEMA","subject":"a","version":1,"magic":1,"seq":7,"node":0}"#,
    ] {
        let value = r#"{"subject":"a","version":1,"id":7,"schema":"\"int\""}"#;
        log.append(Entry { key: key.into(), value: Some(value.into()) });
    }
    assert_eq!(log.delete("a", Some(Selector::Latest), false), Ok(vec![1]));
    assert_eq!(log.delete("a", None, true), Ok(vec![1]));
    let mut log = log.compacted();
    assert_eq!(log.state.all().count(), 0);
    assert_eq!(log.register("a", fixed(1)).map(|version| version.schema.id), Ok(8));
}

/// apicurio-registry#9851
#[test]
fn over_500_versions_are_all_listed_and_deleted() {
    let mut log = Log::default();
    for number in 1..=600 {
        let value = json!({ "id": number, "schema": "\"int\"" });
        log.append(crate::record::Key::of_version("many", number).with_value(&value));
    }
    assert_eq!(log.state.versions("many").count(), 600);
    for is_permanent in [false, true] {
        assert_eq!(log.delete("many", None, is_permanent), Ok((1..=600).collect()));
    }
    assert_eq!(log.state.bytes, 0);
}

#[test]
fn each_level_checks_its_versions_in_its_directions() {
    let union = |types: &str| json!({ "schema": json!(types.split(' ').collect::<Vec<_>>()).to_string() });
    let candidates =
        ["null", "null boolean string", "null boolean string int", "string null", "string", "int"];
    for (level, expected) in [
        (Level::None, "yyyyyy"),
        (Level::Backward, "-yyy--"),
        (Level::BackwardTransitive, "-yy---"),
        (Level::Forward, "y--yy-"),
        (Level::ForwardTransitive, "y-----"),
        (Level::Full, "---y--"),
        (Level::FullTransitive, "------"),
    ] {
        let verdict = |types: &str| {
            let mut log = Log::default();
            log.set_level("", Level::None);
            for earlier in ["null boolean", "null string", "double"] {
                log.register("a", union(earlier)).expect("any schema");
            }
            log.delete("a", Some(Selector::Latest), false).expect("a version");
            log.set_level("a", level);
            if log.register("a", union(types)).is_ok() { 'y' } else { '-' }
        };
        assert_eq!(String::from_iter(candidates.map(verdict)), expected, "{level}");
    }
}

#[test]
fn a_new_version_inherits_rules_and_is_found_without_them() {
    let mut log = Log::default();
    let rules = json!({ "domainRules": [{ "name": "encrypt", "disabled": false }] });
    let first = log.register("a", json!({ "schema": "\"int\"", "ruleSet": rules })).expect("a schema");
    let spelled = json!({ "migrationRules": [], "domainRules": [{ "name": "encrypt" }] });
    for same in [json!({ "schema": "\"int\"" }), json!({ "schema": "\"int\"", "ruleSet": spelled })] {
        assert_eq!(log.register("a", same), Ok(first.clone()));
    }
    assert_eq!(
        log.register("a", json!({ "schema": "\"long\"" })).expect("a schema").schema.rule_set,
        Some(rules)
    );
    assert_ne!(
        log.register("b", json!({ "schema": "\"int\"" })).expect("a schema").schema.id,
        first.schema.id
    );
}

#[test]
fn references_are_at_most_32_deep() {
    let mut log = Log::default();
    let mut link = |number: usize| {
        let before = number.checked_sub(1).map(|before| format!("R{before}"));
        let fields = Vec::from_iter(before.iter().map(|name| json!({ "name": "f", "type": name })));
        let references =
            Vec::from_iter(before.iter().map(|name| json!({ "name": name, "subject": name, "version": 1 })));
        let schema = json!({ "type": "record", "name": format!("R{number}"), "fields": fields }).to_string();
        log.register(&format!("R{number}"), json!({ "schema": schema, "references": references }))
    };
    let failed = (0..40).find_map(|number| Some((number, link(number).err()?.code())));
    assert_eq!(failed, Some((33, 42201)));
}

#[test]
fn the_total_size_is_limited() {
    let mut log = Log::default();
    log.state.bytes = 256 << 20;
    assert_eq!(log.register("a", fixed(1)).map_err(|error| error.code()), Err(42209));
}

#[test]
fn damaged_records_are_skipped_or_applied_and_never_panic() {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut log = Log::default();
    log.register(":.eu:a", fixed(1)).expect("a schema");
    log.set_level(":.eu:a", Level::Full);
    log.delete(":.eu:a", None, false).expect("a subject");
    log.delete(":.eu:a", None, true).expect("a subject");
    let samples = log.entries.clone();
    for _ in 0..20_000 {
        let Entry { key, value } = &samples[rng.random_range(0..samples.len())];
        let mut parts = [key.to_vec(), value.as_deref().unwrap_or(b"{}").to_vec()];
        let part = &mut parts[rng.random_range(0..2)];
        let at = rng.random_range(0..part.len());
        part[at] = b"-09:.\"{}\\\xff"[rng.random_range(0..10)];
        log.state.apply(Some(&parts[0]), rng.random_ratio(9, 10).then_some(&parts[1][..]));
        let _ = log.state.resolve(Lookup::new(SchemaId::Id(1), "a"), &Unrestricted);
    }
    assert!(log.state.skipped > 0 && log.state.all().count() > 0);
}

#[test]
fn a_subject_has_one_spelling() {
    for (context, given, expected) in [
        ("", "a", "a"),
        ("", ":.:a", "a"),
        (":.eu:", "a", ":.eu:a"),
        (":.eu:", ":.us:a", ":.us:a"),
        ("", ":.eu", ":.eu:"),
    ] {
        assert_eq!(subject::qualify(context, given), expected);
    }
    assert!(["", ":.eu:", ":.eu::.us:a", ":.:a", ":*:a", "a\n"].iter().all(|name| !subject::is_valid(name)));
}

#[test]
fn a_guid_resolves_in_the_callers_context_first() {
    let mut state = Catalog::default();
    for (subject, id) in [(":.dev:t-value", 1), ("t-value", 2), ("u-value", 2)] {
        let json = NewSchema { id: Some(id), schema: r#""int""#.to_owned(), ..NewSchema::default() };
        state.insert_json(subject, 1, json).unwrap();
    }
    let guid = SchemaId::Guid(state.get("t-value", 1).unwrap().schema.guid);
    let resolved = |context| state.resolve(Lookup::new(guid, context), &Unrestricted).unwrap().0.schema.id;
    assert_eq!([resolved(""), resolved(":.dev:"), resolved(":.other:")], [2, 1, 1]);
    let has = |name: &str, id| state.in_subject(id, &|_| Some(name.to_owned())).is_some();
    assert!(has("u-value", guid) && has("u-value", SchemaId::Id(2)));
    assert!(has("t-value", SchemaId::Id(1)), "in the context .dev");
    assert!(!has("t", guid) && !has("u-value", SchemaId::Id(1)));
}

#[test]
fn metadata_that_completes_another_schemas_text_does_not_get_its_guid() {
    let mut log = Log::default();
    let first = "syntax = \"proto3\"; message A {}";
    let second = " message B {}";
    let whole = json!({ "schemaType": "PROTOBUF", "schema": format!("{first}{second}") });
    log.register("a", whole).expect("valid");
    let split = json!({ "schemaType": "PROTOBUF", "schema": first, "metadata": { "sensitive": [second] } });
    assert!(matches!(log.register("b", split), Err(Error::NotPermitted(_))));
}

fn proto(text: &str) -> Value {
    json!({ "schemaType": "PROTOBUF", "schema": text })
}

#[test]
fn all_spellings_of_a_file_have_one_id_and_those_with_two_keep_them() {
    let mut log = Log::default();
    let text = "message A { optional int32 n = 1; }";
    let id =
        |log: &mut Log, subject, text: &str| log.register(subject, proto(text)).expect("valid").schema.id;
    let respelled = format!("// m = 2\n{}", text.replace(' ', "\n  "));
    assert_eq!(
        [("a", text), ("a", &respelled), ("b", &respelled)]
            .map(|(subject, text)| id(&mut log, subject, text)),
        [1; 3]
    );
    assert_eq!((log.state.all().count(), id(&mut log, "c", &text.replace("32", "64"))), (2, 2));

    let second = json!({ "id": 7, "schemaType": "PROTOBUF", "schema": respelled });
    log.append(crate::record::Key::of_version("a", 2).with_value(&second));
    assert_eq!([text, &respelled].map(|text| id(&mut log, "a", text)), [1, 7]);
    log.rights = Some(Arc::new(|_: Operation, resource: Resource<'_>| resource.name == "d"));
    assert_eq!(id(&mut log, "d", &format!("{text}\n")), 8, "another team's comments stay closed");
}

#[test]
fn a_lookup_parses_a_stored_text_once_and_keeps_none() {
    let mut log = Log::default();
    let parses = std::cell::Cell::new(0);
    for number in 1..=3 {
        log.append(
            crate::record::Key::of_version("a", number)
                .with_value(&json!({ "id": number, "schema": "\"int\"" })),
        );
    }
    let in_time = || {
        parses.set(parses.get() + 1);
        Ok(())
    };
    let view = View { state: &log.state, parsed: &|_| panic!("it would be cached"), in_time: &in_time };
    for size in 1..4 {
        let request = Request::new(
            &log.state,
            "a",
            serde_json::from_value(fixed(size)).expect("a schema"),
            false,
            Arc::new(Unrestricted),
        );
        assert_eq!(
            (request.expect("valid").look_up(&view, false), parses.get()),
            (Err(Error::SchemaNotFound), 3)
        );
    }
}

/// schema-registry#3810
#[test]
fn only_a_permanent_deletion_removes_the_config_and_no_import_reuses_its_id() {
    let mut log = Log::default();
    log.register("a", json!({ "schema": "\"int\"" })).expect("valid");
    log.set_level("a", Level::Full);
    for is_permanent in [false, true] {
        log.delete("a", None, is_permanent).expect("a subject");
        assert_eq!(log.state.configs.contains_key("a"), !is_permanent);
    }
    let mut log = log.compacted();
    log.write(change::set_mode(&log.state, "b", Some(Mode::Import), false)).expect("a mode");
    let imports = [(1, "\"long\""), (1, "\"int\""), (2, "unparsable")];
    assert_eq!(
        imports.map(|(id, text)| log.register("b", json!({ "id": id, "schema": text })).is_ok()),
        [false, true, true]
    );
    for id in [9, 5] {
        log.write(change::reserve_ids(&log.state, &[(String::new(), id)].into())).expect("a context");
    }
    assert_eq!(log.compacted().register("c", fixed(1)).expect("valid").schema.id, 10);
}

#[test]
fn a_full_subject_takes_no_further_version_and_leaves_room_for_others() {
    let large = |number: usize| {
        let schema = json!({ "type": "fixed", "name": "F", "size": number, "doc": "x".repeat(900_000) });
        json!({ "schema": schema.to_string() })
    };
    let mut log = Log::default();
    log.set_level("loop", Level::None);
    let mut count = 0;
    while log.state.bytes_of("loop") + 900_000 <= 64 << 20 {
        count += 1;
        let stored =
            crate::NewSchema { id: Some(count), ..serde_json::from_value(large(count as usize)).unwrap() };
        log.state.insert_json("loop", count, stored).unwrap();
    }

    let refusal = log.register("loop", large(1000)).unwrap_err();
    assert!(refusal.to_string().contains("64 MiB"), "{refusal}");
    assert_eq!(log.state.versions("loop").count(), count as usize);
    assert_eq!(log.register("loop", large(1)).unwrap().version, 1, "a stored version is still found");
    log.register("other", large(1000)).unwrap();
}
