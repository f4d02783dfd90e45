//! Examples of each rule, seeded properties, and input that aims at the limits.

use rand::prelude::*;
use serde_json::{Value as Json, json};

use super::*;
use crate::shape::Field;

const DRAFTS: [&str; 5] = [
    "http://json-schema.org/draft-04/schema#",
    "http://json-schema.org/draft-06/schema#",
    "http://json-schema.org/draft-07/schema#",
    "https://json-schema.org/draft/2019-09/schema",
    "https://json-schema.org/draft/2020-12/schema",
];

fn parse_with(text: &str, references: &[(&str, &str)]) -> Result<Schema, ParseError> {
    let references: Vec<_> = references.iter().map(|&(name, text)| Referenced { name, text }).collect();
    Schema::parse(text, &references, Strictness::Strict)
}

/// Single quotes stand for double ones.
fn parse(text: &str) -> Schema {
    parse_with(&text.replace('\'', "\""), &[]).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn kinds(old: &Schema, new: &Schema, policy: Policy) -> String {
    let found = new.incompatibilities(old, policy).unwrap();
    found.iter().map(|one| one.kind).collect::<Vec<_>>().join(" ")
}

/// `count` definitions, each made from a reference to the next, and a last one.
fn chain(count: usize, last: Json, each: impl Fn(Json) -> Json) -> String {
    let link = |index: usize| json!({ "$ref": format!("#/$defs/{index}") });
    let all: Vec<_> = (1..=count).map(|next| each(link(next))).chain([last]).collect();
    let all: serde_json::Map<_, _> =
        all.into_iter().enumerate().map(|(index, one)| (index.to_string(), one)).collect();
    json!({ "$ref": "#/$defs/0", "$defs": all }).to_string()
}

#[test]
fn the_stored_text_keeps_order_and_digits_and_the_normal_form_sorts() {
    let schema = parse("{ 'title': 'é',\n 'maximum': 1.50, 'enum': [ {'b': 1, 'a': 2} ] }");
    assert_eq!(schema.text(), r#"{"title":"é","maximum":1.50,"enum":[{"b":1,"a":2}]}"#);
    assert_eq!(schema.normalized(), r#"{"enum":[{"a":2,"b":1}],"maximum":1.50,"title":"é"}"#);
    assert_eq!(schema.record_name().unwrap(), "é");
}

#[test]
fn invalid_keywords_are_rejected_only_in_new_schemas() {
    for text in ["[]", r#"{"type":"text"}"#, r#"{"required":true}"#, r#"{"anyOf":[]}"#, r#"{"maxLength":-1}"#]
    {
        assert!(matches!(parse_with(text, &[]), Err(ParseError::Invalid(_))), "{text}");
        let stored = Schema::parse(text, &[], Strictness::Lenient).unwrap();
        assert_eq!(stored.decode(b"{ \"a\": 1.10 }").unwrap().to_string(), r#"{"a":1.10}"#);
        assert!(stored.encode("{}").is_err_and(|error| error.to_string().contains("cannot check")));
        assert!(stored.validate(b"{}").is_err_and(|error| error.to_string().contains("cannot check")));
        assert_eq!(kinds(&parse("{}"), &stored, Policy::Strict), "SCHEMA_NOT_UNDERSTOOD");
    }
}

#[test]
fn a_ref_to_a_url_or_a_file_is_rejected() {
    for target in ["https://loggos.invalid/a.json", "file:///nowhere.json", "Cargo.toml", "#/none", "#none"] {
        let error = parse_with(&json!({ "items": { "$ref": target } }).to_string(), &[]).unwrap_err();
        assert_eq!(error, ParseError::Unresolved(target.into()));
    }
}

#[test]
fn refs_resolve_by_name_id_pointer_and_anchor() {
    let part = r##"{"$id":"https://x.invalid/p/part","type":"string","$defs":{"a/b c":{"$ref":"#"},"n":{"$anchor":"here","type":"string"}},"x":[{"$ref":"#here"}]}"##;
    let targets = [
        "dir/part.json",
        "./dir/part.json#",
        "../p/part#/$defs/a~1b%20c",
        "/p/part#here",
        "dir/part.json#/x/0",
    ];
    for target in targets {
        let text = json!({ "$id": "https://x.invalid/q/root", "$ref": target }).to_string();
        assert_eq!(parse_with(&text, &[("dir/part.json", part)]).unwrap().shape(), Shape::Text, "{target}");
    }
    let [old, new] =
        [part, "{\"type\":\"null\"}"].map(|part| parse_with(r#"{"$ref":"p"}"#, &[("p", part)]).unwrap());
    assert_eq!(kinds(&old, &new, Policy::Strict), "TYPE_CHANGED");
}

#[test]
fn a_property_added_to_an_open_object_is_explained() {
    let old = parse("{'properties':{'a':{}}}");
    let new = parse("{'properties':{'a':{},'b':{'type':'string'}}}");
    let found = new.incompatibilities(&old, Policy::Strict).unwrap();
    assert_eq!((found[0].kind, &*found[0].path), ("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", "#/properties/b"));
    assert!(found[0].message.contains("\"additionalProperties\": false"));
    assert_eq!(kinds(&old, &new, Policy::Lenient), "");
    let closed = parse("{'properties':{'b':{'type':'integer'}},'additionalProperties':false}");
    assert_eq!(kinds(&old, &closed, Policy::Lenient), "");
    assert_eq!(kinds(&new, &closed, Policy::Lenient), "TYPE_CHANGED");
}

#[test]
fn a_recursive_ref_gets_a_verdict() {
    let tree = |kind: &str| {
        parse(&format!("{{'properties':{{'v':{{'type':'{kind}'}},'next':{{'items':{{'$ref':'#'}}}}}}}}"))
    };
    assert_eq!(kinds(&tree("integer"), &tree("number"), Policy::Strict), "");
    assert!(kinds(&tree("number"), &tree("integer"), Policy::Strict).starts_with("TYPE_NARROWED"));
    assert!(parse_with(r##"{"anyOf":[{"$ref":"#"}]}"##, &[]).unwrap_err().to_string().contains("circle"));
}

#[test]
fn the_usual_changes_have_the_expected_verdicts() {
    let closed = |members: &str| {
        format!("{{'type':'object','properties':{{{members}}},'additionalProperties':false}}")
    };
    let tagged = |tag: &str, more: &str| {
        format!("{{'type':'object','required':['t'],'properties':{{'t':{{'const':'{tag}'}}{more}}}}}")
    };
    let one_of = |branches: &[&str]| format!("{{'oneOf':[{}]}}", branches.join(","));
    let (a, b) = (closed("'a':{'type':'string'}"), closed("'a':{'type':'string'},'b':{'type':'integer'}"));
    // The second of each pair allows more.
    let widenings = [
        ("{'type':'integer'}", "{'type':'number'}", "TYPE_NARROWED"),
        ("{'enum':['a',1.0]}", "{'enum':[1,'a','b']}", "ENUM_ARRAY_NARROWED"),
        ("{'const':'abc'}", "{'type':'string','maxLength':3}", "ENUM_ARRAY_NARROWED"),
        ("{'minimum':1,'exclusiveMinimum':true}", "{'minimum':1}", "EXCLUSIVE_MINIMUM_INCREASED"),
        ("{'maximum':9007199254740992}", "{'maximum':9007199254740993}", "MAXIMUM_DECREASED"),
        ("{'multipleOf':4}", "{'multipleOf':2}", "MULTIPLE_OF_CHANGED"),
        ("{'pattern':'^a','title':'x'}", "{'description':'y'}", "PATTERN_CHANGED"),
        ("{'required':['a','b']}", "{'required':['b']}", "REQUIRED_ATTRIBUTE_ADDED"),
        ("{'dependencies':{'a':['b']}}", "{}", "REQUIRED_ATTRIBUTE_ADDED"),
        ("{'items':[{'type':'null'}],'additionalItems':false}", "{'items':{'type':'null'}}", "TYPE_CHANGED"),
        ("{'not':{'type':'number'}}", "{'not':{'type':'integer'}}", "NOT_TYPE_EXTENDED"),
        (&a, &b, "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
        (&a, "{'type':'object','properties':{'a':{'type':'string'}}}", "ADDITIONAL_PROPERTIES_NARROWED"),
        (
            &a,
            &a.replace("'add", "'patternProperties':{'^x-':{'type':'null'}},'add"),
            "ADDITIONAL_PROPERTIES_NARROWED",
        ),
        (&a, &one_of(&["{'type':'null'}", &a]), "TYPE_CHANGED"),
        (&one_of(&["{'type':'null'}", &a]), &one_of(&[&b, "{'type':'null'}"]), "SUM_TYPE_NARROWED"),
        ("{'type':['null','integer']}", "{'anyOf':[{'type':'null'},{'type':'number'}]}", "TYPE_NARROWED"),
        (
            &one_of(&[&tagged("a", ""), &tagged("b", ",'n':{'maximum':1}")]),
            &one_of(&[&tagged("c", ""), &tagged("a", ""), &tagged("b", "")]),
            "SUM_TYPE_NARROWED",
        ),
    ];
    for (narrow, wide, expected) in widenings {
        assert_eq!(kinds(&parse(narrow), &parse(wide), Policy::Strict), "", "{narrow} to {wide}");
        let reverse = kinds(&parse(wide), &parse(narrow), Policy::Strict);
        assert!(reverse.contains(expected), "{wide} to {narrow}: {reverse}");
    }
    let old = parse("{'$schema':'http://json-schema.org/draft-04/schema#','items':[{'type':'null'}]}");
    let new = parse(&format!("{{'$schema':'{}','prefixItems':[{{'type':'null'}}]}}", DRAFTS[4]));
    assert_eq!(kinds(&old, &new, Policy::Strict) + &kinds(&new, &old, Policy::Strict), "");
}

#[test]
fn shapes_follow_the_schema_in_its_order() {
    let schema = parse(
        "{'type':'object','properties':{'z':{'type':['integer','null']},'tags':{'type':'array','items':{'enum':['a']}},\
         'by':{'type':'object','additionalProperties':{'type':'number'}},'up':{'oneOf':[{'type':'null'},{'$ref':'#/properties/z'}]},\
         'any':{},'self':{'$ref':'#'}}}",
    );
    let Shape::Record { fields, open: true } = schema.shape() else { panic!() };
    let expected = [
        Field::new("z", Shape::Int),
        Field::new("tags", Shape::List(Box::new(Shape::Text))),
        Field::new("by", Shape::Map(Box::new(Shape::Float))),
        Field::new("up", Shape::Int),
        Field::new("any", Shape::Json),
        Field::new("self", Shape::Json),
    ];
    assert_eq!(fields, expected);
}

#[test]
#[ignore = "runs under a cap"]
fn capped_schemas_beyond_the_limits_get_a_clear_refusal() {
    let nested = |depth| r#"{"properties":{"a":"#.repeat(depth) + "{}" + &"}}".repeat(depth);
    parse(&nested(64));
    assert_eq!(parse_with(&nested(65), &[]).unwrap_err(), ParseError::TooDeep);
    assert_eq!(parse_with(&nested(40_000), &[]).unwrap_err(), ParseError::TooDeep);
    let error = |text: String| parse_with(&text, &[]).unwrap_err().to_string();
    assert!(error(chain(5_000, json!({}), |next| next)).contains("64 schemas"));
    assert!(
        error(chain(25, json!({}), |next| json!({ "anyOf": [next, next] }))).contains("apply to one value")
    );

    let pair = |count, each: fn(Json) -> Json| {
        ["integer", "number"].map(|kind| parse(&chain(count, json!({ "type": kind }), each)))
    };
    let [old, new] = pair(2_000, |next| json!({ "type": "array", "items": next }));
    assert_eq!(new.incompatibilities(&old, Policy::Strict), Err(TooComplex));
    assert_eq!(new.incompatibilities(&new, Policy::Strict), Ok(Vec::new()));
    assert!(matches!(new.shape(), Shape::List(_)));
    // Each pair is compared once, although there are 2^50 paths.
    let [old, new] = pair(50, |next| json!({ "type": "object", "properties": { "a": next, "b": next } }));
    assert_eq!(kinds(&old, &new, Policy::Strict), "");
    assert!(kinds(&new, &old, Policy::Strict).starts_with("TYPE_NARROWED"));
    assert!(format!("{:?}", new.shape()).len() < 1 << 20);
    let choices = vec![json!({ "anyOf": [{ "minimum": 1 }, { "minimum": 2 }] }); 40];
    let many = parse(&json!({ "allOf": choices }).to_string());
    assert_eq!(parse("{'maximum':0}").incompatibilities(&many, Policy::Strict), Err(TooComplex));
}

#[test]
fn records_are_json_and_are_validated() {
    let schema = parse("{'properties':{'n':{'type':'integer'}}}");
    assert_eq!(schema.decode(br#"{ "n": 1e400 }"#).unwrap().to_string(), r#"{"n":1e400}"#);
    assert!(schema.validate(b"{").is_err() && schema.validate(b"\xff").is_err());
    assert!(schema.validate(&[b'['; 100_000]).is_err());
    let outcome = schema.encode(r#"{"n":"secret"}"#).map_err(|error| error.to_string()).err();
    assert_eq!(outcome.as_deref(), Some(r#"$/n: value is not of type "integer""#));
}

#[test]
fn generated_records_keep_every_digit_and_character() {
    let schema = parse("{'additionalProperties':{'items':{'type':'number'}}}");
    for seed in 0..10 * loggos_seeds::number("LOGGOS_SCHEMA_SEEDS").unwrap_or(100) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let key: String =
            (0..4).filter_map(|_| char::from_u32(rng.random::<u32>() >> rng.random_range(11..30))).collect();
        let escaped = Vec::from_iter(key.encode_utf16().map(|unit| format!("\\u{unit:04x}"))).concat();
        let whole = rng.random::<i128>() >> rng.random_range(0..128);
        let fraction = rng.random::<u64>();
        let numbers = format!(":[{whole},{whole}.{fraction}0,{whole}e{}]}}", rng.random::<i16>());
        let text = format!("{{ \"{escaped}\" {numbers}");
        let again = schema.encode(&schema.decode(text.as_bytes()).expect(&text).to_string()).expect(&text);
        let quoted = again[1..].strip_suffix(numbers.as_bytes()).expect(&text);
        assert_eq!(serde_json::from_slice::<String>(quoted).expect(&text), key);
    }
}

fn random_value(rng: &mut StdRng, depth: usize) -> Json {
    let len = rng.random_range(0..3);
    match rng.random_range(0..if depth < 2 { 8 } else { 4 }) {
        0 => json!([null, true]).as_array().unwrap().choose(rng).unwrap().clone(),
        1 | 2 => json!([-1, 0, 1, 1.5, 2, 4]).as_array().unwrap().choose(rng).unwrap().clone(),
        3 => json!(["", "a", "ab", "b"].choose(rng)),
        4 | 5 => (0..len).map(|_| random_value(rng, depth + 1)).collect(),
        _ => {
            (0..len).map(|_| (*["a", "ab", "b"].choose(rng).unwrap(), random_value(rng, depth + 1))).collect()
        }
    }
}

/// One keyword of a draft, given as an index of `DRAFTS`.
fn random_keyword(rng: &mut StdRng, draft: usize, depth: usize) -> (&'static str, Json) {
    let names = "type type type enum const minimum maximum exclusiveMinimum exclusiveMaximum multipleOf minLength \
        maxLength pattern minItems maxItems uniqueItems minProperties maxProperties required required minContains \
        $ref properties properties properties additionalProperties additionalProperties patternProperties items \
        items prefixItems additionalItems contains propertyNames allOf anyOf anyOf oneOf oneOf not if then else \
        dependencies dependentRequired unevaluatedProperties unevaluatedItems";
    let names: Vec<_> = names.split(' ').take(if depth < 2 { 99 } else { 22 }).collect();
    let name = *names.choose(rng).unwrap();
    let key = *["a", "ab", "b"].choose(rng).unwrap();
    let schemas = |rng: &mut StdRng| {
        (0..rng.random_range(1..3)).map(|_| random_schema(rng, draft, depth + 1)).collect()
    };
    let name = if name == "minContains" && rng.random() { "maxContains" } else { name };
    let content = match name {
        "type" => {
            let count = rng.random_range(1..3);
            types::NAMES.sample(rng, count).map(|(name, _)| *name).collect()
        }
        "enum" => json!([random_value(rng, 1), "c"]),
        "const" => random_value(rng, 1),
        "exclusiveMinimum" | "exclusiveMaximum" if draft == 0 => return ("title", "".into()),
        "dependencies" if draft > 2 => {
            return ("dependentSchemas", json!({ key: random_schema(rng, draft, depth + 1) }));
        }
        "multipleOf" => json!([1, 2, 4].choose(rng)),
        "pattern" => format!("^{key}").into(),
        "uniqueItems" => rng.random::<bool>().into(),
        "required" => json!([key]),
        "dependentRequired" | "dependencies" => json!({ key: ["b"] }),
        "$ref" => json!(["#", "#/definitions/d"].choose(rng)),
        "properties" => {
            json!({ "a": random_schema(rng, draft, depth + 1), key: random_schema(rng, draft, depth + 1) })
        }
        "patternProperties" => {
            json!({ format!("{}{key}{}", ["^", ""][rng.random_range(0..2)], ["$", ""][rng.random_range(0..2)]): random_schema(rng, draft, depth + 1) })
        }
        "items" if draft < 4 && rng.random() => schemas(rng),
        "prefixItems" | "allOf" | "anyOf" | "oneOf" => schemas(rng),
        _ if name.contains("min") || name.contains("max") || name.starts_with("exclusive") => {
            rng.random_range(0..3).into()
        }
        _ if (name.starts_with("additional") || name.starts_with("uneval")) && rng.random() => false.into(),
        _ => random_schema(rng, draft, depth + 1),
    };
    (name, content)
}

fn random_schema(rng: &mut StdRng, draft: usize, depth: usize) -> Json {
    (0..rng.random_range(0..4)).map(|_| random_keyword(rng, draft, depth)).collect()
}

/// Adds, replaces or removes one keyword somewhere.
fn mutate(schema: &mut Json, rng: &mut StdRng, draft: usize, depth: usize) {
    let Some(keywords) = schema.as_object_mut() else { return };
    let inner = keywords.iter_mut().flat_map(|(name, content)| match (&**name, content) {
        ("enum" | "const" | "dependentRequired" | "dependencies", _) => Vec::new(),
        ("properties" | "patternProperties" | "dependentSchemas" | "definitions", Json::Object(all)) => {
            all.values_mut().collect()
        }
        (_, Json::Array(all)) => all.iter_mut().collect(),
        (_, one) => vec![one],
    });
    if let Some(inner) = inner.filter(|one| one.is_object()).choose(rng).filter(|_| rng.random_ratio(2, 3)) {
        return mutate(inner, rng, draft, depth + 1);
    }
    match keywords.keys().filter(|name| *name != "definitions").choose(rng).cloned().filter(|_| rng.random())
    {
        Some(name) => _ = keywords.remove(&name),
        None => {
            keywords.extend([random_keyword(rng, draft, depth)].map(|(name, content)| (name.into(), content)))
        }
    }
}

/// Two similar documents, unless one has a circle of references.
fn random_pair(rng: &mut StdRng) -> Option<[(Json, Schema); 2]> {
    let draft = rng.random_range(0..DRAFTS.len());
    let mut one = random_schema(rng, draft, 0);
    one["definitions"] = json!({ "d": random_schema(rng, draft, 1) });
    let mut other = one.clone();
    (0..rng.random_range(1..4)).for_each(|_| mutate(&mut other, rng, draft, 0));
    let [one, other] = [one, other].map(|mut document| {
        document["$schema"] = DRAFTS[draft].into();
        parse_with(&document.to_string(), &[]).ok().map(|schema| (document, schema))
    });
    Some([one?, other?])
}

#[test]
fn generated_schemas_read_themselves_and_lenient_accepts_what_strict_does() {
    let mut compatible = 0;
    for seed in 0..1_000 {
        let Some([(document, one), (_, other)]) = random_pair(&mut StdRng::seed_from_u64(seed)) else {
            continue;
        };
        assert_eq!(kinds(&parse(&one.normalized()), &one, Policy::Strict), "", "{document}");
        one.shape();
        if kinds(&one, &other, Policy::Strict).is_empty() {
            assert_eq!(kinds(&one, &other, Policy::Lenient), "", "seed {seed}");
            compatible += 1;
        }
    }
    assert!((300..800).contains(&compatible), "{compatible}");
}

#[test]
fn contains_evaluates_items_only_from_2020_on() {
    let [old, new] = [DRAFTS[3], DRAFTS[4]]
        .map(|draft| parse(&format!("{{'$schema':'{draft}','contains':{{}},'unevaluatedItems':false}}")));
    assert_eq!(kinds(&new, &old, Policy::Strict), "UNEVALUATED_CHANGED");
    assert_eq!([old, new].map(|schema| schema.validate(b"[1]").is_ok()), [false, true]);
}

/// The judge gets the original documents, so it also checks their translation.
#[test]
fn no_compatible_pair_has_a_counterexample() {
    let seeds = loggos_seeds::number("LOGGOS_SCHEMA_SEEDS").unwrap_or(300);
    let mut compatible = 0;
    let mut tried = 0;
    let mut equal = 0;
    for seed in 0..seeds {
        let rng = &mut StdRng::seed_from_u64(seed);
        let Some(pair) = random_pair(rng) else { continue };
        let judges =
            pair.each_ref().map(|(document, _)| jsonschema::options().offline().build(document).unwrap());
        let values: Vec<_> = (0..150).map(|_| random_value(rng, 0)).collect();
        let valid = judges.map(|judge| values.iter().map(|value| judge.is_valid(value)).collect::<Vec<_>>());
        for (value, expected) in values.iter().zip(&valid[0]).take(30) {
            assert_eq!(
                pair[0].1.validate(value.to_string().as_bytes()).is_ok(),
                *expected,
                "{} {value}",
                pair[0].0
            );
            let text = serde_json::to_string_pretty(value).expect("JSON");
            let again = pair[0].1.encode(&pair[0].1.decode(text.as_bytes()).expect("JSON").to_string());
            let again = again.ok().map(|bytes| serde_json::from_slice::<Json>(&bytes).expect("JSON"));
            assert_eq!(again.as_ref(), expected.then_some(value));
            equal += u64::from(*expected);
        }
        for (old, new) in [(0, 1), (1, 0)] {
            if kinds(&pair[old].1, &pair[new].1, Policy::Strict).is_empty() {
                compatible += 1;
                for index in (0..values.len()).filter(|&index| valid[old][index]) {
                    assert!(valid[new][index], "{} to {}: {}", pair[old].0, pair[new].0, values[index]);
                    tried += 1;
                }
            }
        }
    }
    println!("{compatible} compatible pairs, {tried} values, {equal} equal records");
    assert!(compatible > seeds / 2 && tried > 20 * seeds && equal > 10 * seeds);
}

#[test]
#[ignore = "runs under a cap"]
fn capped_validation_is_bounded_for_deep_records_and_branching_schemas() {
    let nested = |depth| "[".repeat(depth) + "1" + &"]".repeat(depth);
    let branching =
        parse("{'type':'array','anyOf':[{'items':{'$ref':'#'}},{'items':{'$ref':'#'},'maxItems':5}]}");
    assert!(branching.validate(nested(99).as_bytes()).is_err());
    let doubling =
        parse(&chain(60, json!({}), |next| json!({ "allOf": [{ "items": next }, { "items": next }] })));
    assert!(doubling.validate(nested(5).as_bytes()).is_ok());
    let outcome = doubling.validate(nested(60).as_bytes()).map_err(|error| error.to_string());
    assert!(outcome.err().is_none_or(|error| error.contains("too many steps")));
    assert!(branching.validate(b"[1]").unwrap_err().to_string().contains("fits no branch"));
    let long = parse(&chain(62, json!({ "items": { "$ref": "#" } }), |next| next));
    assert!(long.validate(nested(7).as_bytes()).is_ok());
    assert!(long.validate(nested(99).as_bytes()).unwrap_err().to_string().contains("too deeply"));
    assert!(
        parse("{'pattern':'^(a+)+$'}").validate(format!("\"{}b\"", "a".repeat(10_000)).as_bytes()).is_err()
    );
    assert!(parse("{'pattern':'(a'}").validate(b"1").unwrap_err().to_string().contains("cannot check"));
}

#[test]
fn a_property_that_a_pattern_covers_can_come_and_go() {
    let with = |properties: &str| {
        parse(&format!(
            r"{{'properties':{{{properties}}},'patternProperties':{{'_\\d+$':{{'type':'string'}}}},'additionalProperties':false}}"
        ))
    };
    let without = with("");
    let covered = with("'a_1':{'type':'string'}");
    assert_eq!(kinds(&without, &covered, Policy::Strict) + &kinds(&covered, &without, Policy::Strict), "");
    assert_eq!(kinds(&without, &with("'a_1':{'maxLength':1}"), Policy::Strict), "MAX_LENGTH_DECREASED");
    assert_eq!(
        kinds(&with("'a':{}"), &without, Policy::Strict),
        "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"
    );
}

#[test]
fn an_invalid_keyword_is_reported_with_its_path() {
    let error =
        parse_with(r#"{"properties":{"a":{"anyOf":[{},{"type":"text"}]}}}"#, &[]).expect_err("invalid");
    assert!(error.to_string().starts_with("#/properties/a/anyOf/1: 'type' must"), "{error}");
}
