//! Seeded pairs of similar Avro schemas, and data for them.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value as Json;

/// Types with a valid default.
const SCALARS: [(&str, &str); 24] = [
    (r#""null""#, "null"),
    (r#""boolean""#, "true"),
    (r#""int""#, "-7"),
    (r#""long""#, "9007199254740993"),
    (r#""float""#, "1.50"),
    (r#""double""#, "1e21"),
    (r#""bytes""#, r#""\u00ff\u001f""#),
    (r#""string""#, r#""é\/\n""#),
    (r#"{"type":"int"}"#, "0"),
    (r#"{"type":"double","doc":"dropped"}"#, r#""NaN""#),
    (r#"{"type":"float"}"#, r#""0.00025""#),
    (r#"{"b":[1.0E0,{"z":null,"a":-0}],"type":"string","a":12345678.9}"#, r#""""#),
    (r#"{"type":"string","logicalType":"uuid"}"#, r#""x""#),
    (r#"{"type":"int","logicalType":"date"}"#, "1"),
    (r#"{"type":"int","logicalType":"time-millis"}"#, "1"),
    (r#"{"type":"long","logicalType":"time-micros"}"#, "1"),
    (r#"{"type":"long","logicalType":"timestamp-millis"}"#, "1"),
    (r#"{"type":"long","logicalType":"timestamp-nanos"}"#, "1"),
    (r#"{"type":"long","logicalType":"local-timestamp-micros"}"#, "1"),
    (r#"{"type":"long","logicalType":"unknown","x":1,"y":2,"x":3}"#, "1"),
    (r#"{"type":"bytes","scale":2,"precision":21,"logicalType":"decimal"}"#, r#""\u0001""#),
    (r#"{"type":"bytes","logicalType":"decimal","precision":50,"scale":40}"#, r#""\u0001""#),
    (r#""long""#, "0"),
    (r#""string""#, r#""a""#),
];

/// A reader and a writer that make the same choices, except for a few.
pub fn pair(seed: u64) -> [String; 2] {
    [1, 2].map(|side| {
        let mut generator = Generator { noise: SmallRng::seed_from_u64(seed * 3 + side), names: Vec::new() };
        generator.any(seed, 0, "", None).text
    })
}

struct Generator {
    noise: SmallRng,
    /// Namespaces and names that can be referred to.
    names: Vec<(&'static str, String)>,
}

struct Generated {
    text: String,
    default: Option<&'static str>,
}

impl Generator {
    fn pick(&mut self, shared: &mut SmallRng, among: usize) -> usize {
        let choice = shared.random_range(0..among);
        if self.noise.random_ratio(1, 40) { self.noise.random_range(0..among) } else { choice }
    }

    /// `branch` is the type's position in a union; it avoids most duplicates there.
    fn any(&mut self, seed: u64, depth: usize, space: &'static str, branch: Option<usize>) -> Generated {
        let shared = &mut SmallRng::seed_from_u64(seed);
        let seeds: [u64; 6] = shared.random();
        let with = |text: String, default| Generated { text, default: Some(default) };
        let kind = match depth {
            0 => self.pick(shared, 40),
            1..4 => self.pick(shared, 18),
            _ => self.pick(shared, 9),
        };
        match kind {
            6 if !self.names.is_empty() => {
                let index = self.pick(shared, 1000) % self.names.len();
                let (own, name) = &self.names[index];
                let is_short = *own == space || own.is_empty();
                let text = if is_short { format!("\"{name}\"") } else { format!("\"{own}.{name}\"") };
                Generated { text, default: None }
            }
            7 => {
                let (head, _) = self.name(shared, seed, space);
                let symbols = [r#"["A","B"]"#, r#"["B","A","C"]"#, r#"["A"]"#][self.pick(shared, 3)];
                let default = ["", "", r#","default":"A""#, r#","default":"B""#][self.pick(shared, 4)];
                with(format!(r#"{{"symbols":{symbols},{head},"type":"enum"{default}}}"#), r#""A""#)
            }
            8 => {
                let (head, _) = self.name(shared, seed, space);
                let sizes =
                    ["0", "3", r#"16,"logicalType":"uuid""#, r#"9,"logicalType":"decimal","precision":21"#];
                with(
                    format!(r#"{{"type":"fixed",{head},"size":{}}}"#, sizes[self.pick(shared, 4)]),
                    r#""abc""#,
                )
            }
            9 => with(
                format!(r#"{{"items":{},"type":"array"}}"#, self.any(seeds[0], depth + 1, space, None).text),
                "[]",
            ),
            10 => {
                let values = self.any(seeds[0], depth + 1, space, None).text;
                with(format!(r#"{{"type":"map","p":"q","values":{values}}}"#), "{}")
            }
            11..15 if branch.is_none() => {
                let count = 1 + self.pick(shared, 3);
                let mut branches: Vec<_> =
                    (0..count).map(|at| self.any(seeds[at], depth + 1, space, Some(at))).collect();
                if self.pick(shared, 2) == 0 {
                    branches.insert(self.pick(shared, 2), with(r#""null""#.into(), "null"));
                }
                // Java reads text as a number only outside unions, and fails on an object beside recursion.
                let is_plain =
                    |branch: &&Generated| branch.default.is_none_or(|text| !text.contains(['N', '.', '{']));
                let default = branches.iter().rfind(is_plain).and_then(|branch| branch.default);
                let texts: Vec<_> = branches.into_iter().map(|branch| branch.text).collect();
                Generated { text: format!("[{}]", texts.join(" , ")), default }
            }
            15.. => {
                let (head, space) = self.name(shared, seed, space);
                let count = self.pick(shared, 6);
                let fields: Vec<_> = (0..count).map(|at| self.field(at, seeds[at], depth, space)).collect();
                let keyword = if self.pick(shared, 20) == 0 { "error" } else { "record" };
                let text = format!(r#"{{"fields":[{}],"type":"{keyword}",{head}}}"#, fields.join(","));
                Generated { text, default: None }
            }
            _ => {
                let choice = self.pick(shared, SCALARS.len());
                let (text, default) =
                    SCALARS[branch.map_or(choice, |at| [3, 1, 6][at] + choice % 2 * [14, 4, 1][at])];
                with(text.into(), default)
            }
        }
    }

    fn name(&mut self, shared: &mut SmallRng, seed: u64, within: &'static str) -> (String, &'static str) {
        let name = format!("{}{}", ["N", "N", "N", "Ä"][self.pick(shared, 4)], seed % 100_000);
        let (mut head, space) = match self.pick(shared, 8) {
            0 => (format!(r#""name":"a.b.{name}","namespace":"ignored""#), "a.b"),
            1 | 2 => (format!(r#""namespace":"c","name":"{name}""#), "c"),
            3 => (format!(r#""name":"{name}","namespace":"""#), ""),
            _ => (format!(r#""name":"{name}""#), within),
        };
        let number = seed % 100_000;
        head += &match self.pick(shared, 8) {
            0 | 1 => format!(r#","aliases":["N{number}","Ä{number}","N{number}"]"#),
            2 => format!(r#","aliases":["c.N{number}",".Ä{number}"],"z":{{"b":1,"a":[]}}"#),
            3 => r#","doc":"a \"doc\"\u0009""#.into(),
            _ => String::new(),
        };
        self.names.push((space, name));
        (head, space)
    }

    fn field(&mut self, at: usize, seed: u64, depth: usize, space: &'static str) -> String {
        let shared = &mut SmallRng::seed_from_u64(!seed);
        let Generated { text, default } = self.any(seed, depth + 1, space, None);
        let name = format!("{}{at}", ["f", "g"][self.pick(shared, 2)]);
        let extra = match self.pick(shared, 60) {
            0..20 => format!(r#""aliases":["{}{at}"],"#, if name.starts_with('f') { "g" } else { "f" }),
            20..24 => r#""order":"Descending","p":1e-7,"doc":"","#.into(),
            24..28 => r#""order":"ascending","doc":null,"#.into(),
            28 => r#""aliases":["f0"],"#.into(),
            _ => String::new(),
        };
        let default = match (self.pick(shared, 100), default) {
            (0, Some(_)) => r#","default":3000000000"#.into(),
            (..50, Some(default)) => format!(r#","default":{default}"#),
            _ => String::new(),
        };
        format!(r#"{{{extra}"type":{text},"name":"{name}"{default}}}"#)
    }
}

/// Random data in Avro's binary encoding, written without the crate. `None` if recursion does not end soon.
pub fn data(schema: &str, seed: u64) -> Option<Vec<u8>> {
    let schema: Json = serde_json::from_str(schema).unwrap();
    let mut writer =
        Writer { random: SmallRng::seed_from_u64(seed), named: BTreeMap::new(), out: Vec::new() };
    writer.collect(&schema);
    writer.write(&schema, 0).map(|()| writer.out)
}

struct Writer<'a> {
    random: SmallRng,
    named: BTreeMap<&'a str, &'a Json>,
    out: Vec<u8>,
}

pub fn zigzag(number: i64) -> Vec<u8> {
    let (mut rest, mut out) = (((number << 1) ^ (number >> 63)) as u64, Vec::new());
    while rest > 0x7f {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
    out
}

impl<'a> Writer<'a> {
    fn collect(&mut self, json: &'a Json) {
        if let Some(name) = json["name"].as_str() {
            self.named.insert(name.rsplit('.').next().unwrap(), json);
        }
        json.as_array().into_iter().flatten().for_each(|branch| self.collect(branch));
        json["fields"].as_array().into_iter().flatten().for_each(|field| self.collect(&field["type"]));
        json.get("items").or(json.get("values")).into_iter().for_each(|child| self.collect(child));
    }

    fn long(&mut self, number: i64) {
        self.out.extend(zigzag(number));
    }

    fn index(&mut self, among: usize) -> usize {
        let index = self.random.random_range(0..among);
        self.long(index as i64);
        index
    }

    fn write(&mut self, json: &'a Json, depth: usize) -> Option<()> {
        if depth > 12 {
            return None;
        } else if let Some(branches) = json.as_array() {
            let index = self.index(branches.len());
            return self.write(&branches[index], depth + 1);
        }
        let number = self.random.random::<i64>() >> self.random.random_range(0..64);
        match json.as_str().or(json["type"].as_str()).unwrap() {
            "null" => {}
            "boolean" => self.out.push(number as u8 & 1),
            "int" => self.long((number as i32).into()),
            "long" => self.long(number),
            "float" => {
                self.out.extend([number as f32 / 7.0, f32::NAN][usize::from(number == 0)].to_le_bytes())
            }
            "double" => self.out.extend((-3.0 / number as f64).to_le_bytes()),
            "string" => {
                let text = ["", "text", "\"\\\n\u{1}é😀"][number as usize % 3];
                self.long(text.len() as i64);
                self.out.extend(text.bytes());
            }
            "bytes" => {
                let length = self.index(9);
                self.out.extend(&number.to_le_bytes()[..length]);
            }
            "fixed" => {
                let bytes = i128::from(number).to_be_bytes();
                self.out.extend(&bytes[16 - json["size"].as_u64().unwrap() as usize..]);
            }
            "enum" => drop(self.index(json["symbols"].as_array().unwrap().len())),
            keyword @ ("array" | "map") => {
                for block in 0..number.rem_euclid(3) {
                    let start = self.out.len();
                    if keyword == "map" {
                        self.out.extend([2, b'z' - block as u8]);
                    }
                    self.write(json.get("items").unwrap_or(&json["values"]), depth + 1)?;
                    let size = zigzag((self.out.len() - start) as i64);
                    self.out
                        .splice(start..start, if block == 0 { vec![2] } else { [vec![1], size].concat() });
                }
                self.long(0);
            }
            "record" | "error" => {
                json["fields"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .try_for_each(|field| self.write(&field["type"], depth + 1))?;
            }
            name => self.write(self.named.get(name.rsplit('.').next().unwrap())?, depth + 1)?,
        }
        Some(())
    }
}
