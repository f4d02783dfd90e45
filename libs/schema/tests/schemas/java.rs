//! Java's Avro judges generated schemas and data: `make interop`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_schema::{Format, JsonEncoding, Policy, Schema, Strictness};

use crate::{generated, payload};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn parse(text: &str) -> Option<Schema> {
    Schema::parse(Format::Avro, text, &[], Strictness::Strict).ok()
}

#[test]
#[ignore = "needs tests/setup --interop"]
fn interop_java_gives_the_same_texts_verdicts_and_bytes() {
    let pairs = loggos_seeds::number("LOGGOS_AVRO_PAIRS").unwrap_or(100_000);
    let target = std::env::var("CARGO_TARGET_DIR").unwrap_or(format!("{ROOT}/target"));
    let mut java = Command::new("java")
        .args([
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-Xss256k",
            "-Dslf4j.internal.verbosity=ERROR",
            "-cp",
        ])
        .args([format!("{target}/peers/avro/lib/*"), format!("{ROOT}/tests/interop/avro/Oracle.java")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("Java");
    let mut input = BufWriter::new(java.stdin.take().unwrap());
    let (sender, cases) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for seed in 0.. {
            let [reader, writer] = generated::pair(seed);
            let data = generated::data(&writer, seed);
            let line = format!(
                "{reader}\t{writer}\t{}",
                data.as_ref().map_or("-".into(), |data| STANDARD.encode(data))
            );
            if sender.send((reader, writer, data)).is_err() || writeln!(input, "{line}").is_err() {
                break;
            }
        }
    });
    let (mut counts, mut judged) = (BTreeMap::<String, u64>::new(), 0);
    for (line, (reader, writer, data)) in BufReader::new(java.stdout.take().unwrap()).lines().zip(cases) {
        let (line, case) = (line.unwrap(), format!("\nreader {reader}\nwriter {writer}"));
        let [reader_text, writer_text, verdict, binary, json] = line.split('\t').collect::<Vec<_>>()[..]
        else {
            panic!("{line}")
        };
        let (reader, writer) = (parse(&reader), parse(&writer));
        assert_eq!(reader.as_ref().map_or("-", Schema::text), reader_text, "{case}");
        assert_eq!(writer.as_ref().map_or("-", Schema::text), writer_text, "{case}");
        *counts.entry(verdict.replace('-', "invalid")).or_default() += 1;
        let (Some(reader), Some(writer)) = (reader, writer) else { continue };
        let found = reader.incompatibilities(&writer, Policy::Strict).unwrap();
        assert_eq!(found.is_empty(), verdict == "COMPATIBLE", "{found:?}{case}");
        // Confluent's serializers write bytes alone in a way of their own.
        let is_bytes =
            ["\"bytes\"", "{\"type\":\"bytes\""].iter().any(|start| writer_text.starts_with(start));
        // Java's JSON encoder does not flush a value that holds nothing but empty records.
        if let Some(data) =
            data.filter(|_| !is_bytes && serde_json::from_str::<serde_json::Value>(json).is_ok())
        {
            let binary = STANDARD.decode(binary).unwrap();
            assert_eq!(writer.encode(&[], json, JsonEncoding::Avro).as_ref(), Ok(&binary), "{json}{case}");
            let [ours, theirs] =
                [&data, &binary].map(|bytes| writer.decode(&payload(bytes)).unwrap().to_string());
            let unordered = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
            assert_eq!(unordered(&ours), unordered(&theirs), "{case}");
            *counts.entry("with data".into()).or_default() += 1;
        }
        judged += 1;
        if judged == pairs {
            break;
        }
    }
    java.kill().and_then(|()| java.wait()).unwrap();
    println!("{counts:?}");
    assert_eq!(judged, pairs, "Java ended early");
    assert!(["COMPATIBLE", "INCOMPATIBLE", "with data"].iter().all(|kind| counts[*kind] > pairs / 10));
}
