//! Both stages together, with the bytes split anywhere and the state saved and restored in between.

use proptest::prelude::*;

use super::*;

const TIME: &str = "2025-06-01T10:00:00.000000001Z";

fn rules(multiline: Option<&str>, limit: usize, long_lines: LongLines) -> Rules {
    let multiline = multiline.map(|text| Regex::new(text).unwrap());
    let wait = Duration::from_secs(1);
    Rules {
        format: Format::Auto,
        multiline,
        multiline_wait: wait,
        newline_wait: Some(wait),
        limit,
        long_lines,
        filter: Filter::default(),
    }
}

/// Rules that drop records which begin with `DEBUG`, and mask what follows `key=`.
fn filtering(multiline: Option<&str>, limit: usize, long_lines: LongLines) -> Rules {
    let filter = Filter::new(&["^DEBUG".to_owned()], &[r"key=(?<secret>\w{6})".to_owned()]).unwrap();
    Rules { filter, ..rules(multiline, limit, long_lines) }
}

fn decode(rules: &Rules, bytes: &[u8], chunk: usize) -> Records {
    let mut framer = Framer::default();
    let mut assembler = Assembler::default();
    let mut out = Records::default();
    framer.prepare(Encoding::Auto, bytes);
    for (number, part) in bytes.chunks(chunk).enumerate() {
        framer.push((number * chunk) as u64, part, |line| {
            assembler.push(rules, Duration::ZERO, line, &mut out)
        });
        (framer, assembler) =
            serde_json::from_str(&serde_json::to_string(&(framer, assembler)).unwrap()).unwrap();
    }
    if let Some(last) = framer.flush(bytes.len() as u64) {
        assembler.push(rules, Duration::ZERO, last, &mut out);
    }
    assembler.expire(rules, Duration::MAX, &mut out);
    out
}

#[track_caller]
fn expect(rules: &Rules, bytes: impl AsRef<[u8]>, expected: &[&str]) {
    for chunk in [1, 2, 3, 7, 1_000] {
        let show = |record: &Record| {
            let flag = record.flag.map(|flag| format!(" <{}>", flag.header())).unwrap_or_default();
            format!("{}{flag}", str::from_utf8(&record.text).unwrap())
        };
        assert_eq!(
            decode(rules, bytes.as_ref(), chunk).list.iter().map(show).collect::<Vec<_>>(),
            expected,
            "{chunk}"
        );
    }
}

#[test]
fn every_encoding_and_line_end_gives_the_same_records() {
    let lines = ["first", "", "Ċ \u{a0d} 📣"];
    for (bom, end) in ["", "\u{feff}"].into_iter().flat_map(|bom| ["\n", "\r\n", "\r"].map(|end| (bom, end)))
    {
        let text = lines.map(|line| format!("{bom}{line}{end}")).concat();
        let mut forms = vec![
            text.clone().into_bytes(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        if !bom.is_empty() {
            forms.push(text.chars().flat_map(|char| u32::from(char).to_le_bytes()).collect());
            forms.push(text.chars().flat_map(|char| u32::from(char).to_be_bytes()).collect());
        }
        forms.iter().for_each(|bytes| expect(&rules(None, 99, LongLines::Split), bytes, &lines));
    }
}

#[test]
fn a_lone_cr_is_text_in_a_file_with_line_feeds() {
    expect(&rules(None, 99, LongLines::Split), "a\nb\rc\n\0\0d", &["a", "b\rc", "d <unterminated>"]);
}

#[test]
fn long_lines_are_split_truncated_or_skipped_between_characters() {
    let text = "abcäefghi\nfour\n";
    expect(&rules(None, 4, LongLines::Split), text, &["abc <piece>", "äef <piece>", "ghi <piece>", "four"]);
    expect(&rules(None, 4, LongLines::Truncate), text, &["abc <truncated>", "four"]);
    expect(&rules(None, 4, LongLines::Skip), text, &["four"]);
    expect(&rules(Some("^1"), 4, LongLines::Skip), "1\na\nb\n1\n", &["1\na <piece>", "b <piece>", "1"]);
    let huge = format!("{TIME} stdout F {}\n{TIME} stdout F next\n", "x".repeat(400_000));
    let records = decode(&rules(None, 150_000, LongLines::Split), huge.as_bytes(), 65_536);
    let lengths: Vec<_> = records.list.iter().map(|record| record.text.len()).collect();
    assert_eq!((lengths, records.too_long), (vec![150_000, 150_000, 100_000, 4], 1));
}

#[test]
fn each_piece_and_line_has_its_own_offset_although_utf8_is_longer_than_the_file() {
    let text = format!("\u{feff}{}\n{}", "語".repeat(40), "a\n".repeat(20));
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();

    for chunk in [1, 7, 1_000] {
        let records = decode(&rules(None, 12, LongLines::Split), &bytes, chunk);
        let offsets: Vec<u64> = records.list.iter().map(|record| record.offset).collect();
        assert_eq!(offsets.len(), 30);
        assert!(offsets.is_sorted_by(|earlier, later| earlier < later), "{offsets:?}");
    }
}

#[test]
fn the_streams_of_a_container_are_joined_separately() {
    let parts = [
        ("stdout", "1 {", false),
        ("stderr", "2 boom", true),
        ("stdout", "}", true),
        ("stderr", " at a", true),
    ];
    let cri = parts
        .map(|(stream, text, ends)| format!("{TIME} {stream} {} {text}\n", if ends { "F" } else { "P" }));
    let docker = parts.map(|(stream, text, ends)| {
        let log = format!("{text}{}", if ends { "\r\n" } else { "" });
        format!("{}\n", serde_json::json!({ "log": log, "stream": stream, "time": TIME }))
    });
    for file in [cri.concat(), docker.concat()] {
        expect(&rules(None, 99, LongLines::Split), &file, &["2 boom", "1 {}", " at a"]);
        expect(&rules(Some(r"^\d"), 99, LongLines::Split), &file, &["1 {}", "2 boom\n at a"]);
        let plain = Rules { format: Format::Plain, ..rules(None, 999, LongLines::Split) };
        expect(&plain, &file, &file.lines().collect::<Vec<_>>());
    }
    let own = r#"{"log":"x\n","stream":"stdout","time":"now","level":"info"}"#;
    expect(&rules(None, 99, LongLines::Split), format!("{own}\n"), &[own]);
}

fn docker_entry(text: &str) -> String {
    format!("{}\n", serde_json::json!({ "log": format!("{text}\n"), "stream": "stdout", "time": TIME }))
}

fn cri_entry(text: &str) -> String {
    format!("{TIME} stdout F {text}\n")
}

#[test]
fn a_file_is_plain_only_if_neither_of_its_first_two_lines_is_an_entry() {
    let rules = rules(None, 999, LongLines::Split);
    for entry in [docker_entry, cri_entry] {
        let (a, b) = (entry("a"), entry("b"));
        expect(&rules, format!("torn\n{a}{b}"), &["torn", "a", "b"]);
        expect(&rules, format!("\n\0\0\ntorn\n\r\n{a}{b}"), &["", "", "torn", "", "a", "b"]);
        expect(&rules, format!("{a}torn\ntorn\n{b}"), &["a", "torn", "torn", "b"]);
        expect(&rules, format!("one\ntwo\n{a}"), &["one", "two", a.trim_end()]);

        // The writer pauses within the second line.
        let (front, back) = a.split_at(9);
        let texts = decode_with_pauses(&rules, &["torn\n", front, back, &b]);
        assert_eq!(texts.last().unwrap(), "b");
    }
}

#[test]
fn each_file_of_a_log_is_examined_anew() {
    let rules = rules(None, 999, LongLines::Split);
    let mut assembler = Assembler::default();
    let mut out = Records::default();

    for file in ["a\nb\n".to_owned(), format!("\0c\n{}", docker_entry("d")), format!("e\n{}", cri_entry("f"))]
    {
        assembler.next_file(&rules, &mut out);
        Framer::default()
            .push(0, file.as_bytes(), |line| assembler.push(&rules, Duration::ZERO, line, &mut out));
    }
    assert_eq!(Vec::from_iter(out.list.iter().map(|record| &record.text)), ["a", "b", "c", "d", "e", "f"]);
}

#[test]
fn the_escapes_of_a_damaged_entry_hide_no_secret() {
    let masks = [r#""key":"(?<secret>[^"]*)""#, "<pin>(?<secret>.*)</pin>"].map(String::from);
    let rules = Rules { filter: Filter::new(&[], &masks).unwrap(), ..rules(None, 999, LongLines::Split) };
    let text = r#"it says {"key":"hunter2"} <pin>hunter3</pin>"#;
    let entry = docker_entry(text).replace('<', r"\u003c");

    let trimmed = (1..entry.find('y').unwrap()).map(|length| entry[length..].to_owned());
    let torn = (1..entry.find("key").unwrap()).map(|length| format!("{}{entry}", &entry[..length]));
    for damaged in trimmed.chain(torn) {
        let masked = damaged.trim_end().replace("hunter2", "*******").replace("hunter3", "*******");
        let whole = r#"it says {"key":"*******"} <pin>*******</pin>"#;
        expect(&rules, format!("{damaged}{entry}{damaged}"), &[&masked, whole, &masked]);
    }
}

#[test]
fn with_a_mask_a_record_waits_a_while_for_a_line_that_waits_for_ever() {
    let rules = Rules { newline_wait: None, ..filtering(Some(r"^\S"), 99, LongLines::Split) };
    let mut assembler = Assembler::default();
    let mut out = Records::default();
    let file = format!("{}{TIME} stdout P  key=sec\n", cri_entry("a"));
    Framer::default().push(0, file.as_bytes(), |line| assembler.push(&rules, Duration::ZERO, line, &mut out));

    assembler.expire(&rules, rules.multiline_wait, &mut out);
    assert_eq!(out.list, []);
    assembler.expire(&rules, NEWLINE_WAIT * 100, &mut out);
    assert_eq!(Vec::from_iter(out.list.iter().map(|record| &record.text)), ["a"]);
}

#[test]
fn the_filter_sees_whole_records_without_their_envelope() {
    let lines = ["DEBUG a", " at b", "INFO key=secret", "DEBUG key=secret", "INFO c", " key=secret DEBUG"];
    let plain = lines.map(|line| format!("{line}\n")).concat();
    let cri = lines.map(|line| format!("{TIME} stdout F {line}\n")).concat();
    for file in [plain, cri] {
        let single = filtering(None, 99, LongLines::Split);
        expect(&single, &file, &[" at b", "INFO key=******", "INFO c", " key=****** DEBUG"]);
        assert_eq!(decode(&single, file.as_bytes(), 5).filtered, 2);

        let joined = filtering(Some(r"^\S"), 99, LongLines::Split);
        expect(&joined, &file, &["INFO key=******", "INFO c\n key=****** DEBUG"]);
    }
}

#[test]
fn the_size_limit_hides_no_match_from_the_filter() {
    let text = "DEBUG and more\nab key=secret\nDEBUG\n";
    expect(&filtering(None, 9, LongLines::Split), text, &["ab key=** <piece>", "**** <piece>"]);
    expect(&filtering(None, 9, LongLines::Truncate), text, &["ab key=** <truncated>"]);
    expect(&filtering(Some(r"^\S"), 9, LongLines::Split), "DEBUG a\n at b\n at c\nnext\n", &["next"]);

    // These lines come in several fragments.
    let long = "key=secret ".repeat(40_000);
    let text = format!("DEBUG {long}\n{long}\n");
    let records = decode(&filtering(None, 1_000, LongLines::Split), text.as_bytes(), 65_536).list;
    let shipped: Vec<u8> = records.iter().flat_map(|record| record.text.to_vec()).collect();
    assert!(shipped == long.replace("secret", "******").as_bytes());
    assert!(records.iter().all(|record| record.text.len() <= 1_000));
}

#[test]
fn a_mask_spans_the_pieces_of_a_multiline_record() {
    let filter = Filter::new(&["^DEBUG".to_owned()], &["(?s)<.*?>".to_owned()]).unwrap();
    let rules = Rules { filter, ..rules(Some(r"^\S"), 10, LongLines::Split) };
    let text = "a <bc\n de\n f> <g\n hij> k\nDEBUG <l\n mno>\nlast\n";
    expect(&rules, text, &["a ******* <piece>", "*** ** <piece>", "***** k <piece>", "last"]);
}

/// The records of text whose writer pauses after each part, for longer than a line waits for its end.
fn decode_with_pauses(rules: &Rules, parts: &[&str]) -> Vec<Bytes> {
    let mut framer = Framer::default();
    let mut assembler = Assembler::default();
    let mut out = Records::default();
    let mut position = 0;
    for part in parts {
        let mut fragments = Vec::new();
        framer.push(position, part.as_bytes(), |fragment| fragments.push(fragment));
        position += part.len() as u64;
        for fragment in fragments.into_iter().chain(framer.flush(position)) {
            assembler.push(rules, Duration::ZERO, fragment, &mut out);
        }
        assembler.flush_line(rules, &mut out);
        assembler = serde_json::from_str(&serde_json::to_string(&assembler).unwrap()).unwrap();
    }
    out.list.into_iter().map(|record| record.text).collect()
}

#[test]
fn the_rest_of_an_unterminated_line_is_filtered_together_with_its_beginning() {
    let parts = ["a ke", "y=", "secret b\nDEB", "UG c\nsecret\n"];
    let texts = decode_with_pauses(&filtering(None, 99, LongLines::Split), &parts);
    assert_eq!(texts, ["a ke", "y=", "****** b", "DEB", "secret"]);

    // The size limit splits the beginning too.
    let texts = decode_with_pauses(&filtering(None, 9, LongLines::Split), &["abcdef key=", "secret\n"]);
    assert_eq!(texts, ["abcdef ke", "y=", "******"]);
}

#[test]
fn no_part_of_a_cri_envelope_is_sent_if_the_rest_of_its_file_is_lost() {
    let rules = rules(None, 99, LongLines::Split);
    let envelope = format!("{TIME} stdout F ");
    for length in 1..=envelope.len() {
        let file = format!("{envelope}a\n{}", &envelope[..length]);
        expect(&rules, file, &["a"]);
    }

    // Other lines in a runtime's file are sent as they are.
    expect(&rules, format!("{envelope}a\n2025 was"), &["a", "2025 was <unterminated>"]);
    expect(&rules, format!("{envelope}a\n5xx"), &["a", "5xx <unterminated>"]);
    expect(&rules, format!("{envelope}a\n2025-0\n"), &["a", "2025-0"]);
    expect(&rules, "a\n2025-0", &["a", "2025-0 <unterminated>"]);
}

#[test]
fn a_pause_within_a_cri_envelope_splits_no_line() {
    let rules = rules(None, 99, LongLines::Split);
    let envelope = format!("{TIME} stderr F:x ");
    for length in 1..envelope.len() {
        let (front, back) = envelope.split_at(length);
        let parts = [format!("{envelope}a\n{front}"), format!("{back}b\n")];
        assert_eq!(decode_with_pauses(&rules, &[&parts[0], &parts[1]]), ["a", "b"], "{front}");
    }
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic_or_a_record_beyond_the_limit(
        bytes in proptest::collection::vec(proptest::sample::select(&b"\0\n\r1a\xff\xfe\xd8\x80"[..]), 0..80),
        chunk in 1usize..20,
        multiline in any::<bool>(),
    ) {
        let records = decode(&rules(multiline.then_some("^1"), 5, LongLines::Split), &bytes, chunk);
        prop_assert!(records.list.iter().all(|record| record.text.len() <= 5));
    }
}
