//! Text as systems write it, across restarts and rotations. `tools/agent/src/text/tests.rs` has the finer
//! points.

use super::{Site, header};

#[test]
fn files_from_windows_are_read_as_text_also_after_a_restart() {
    let mut site = Site::with("[[files]]\npaths = ['*']\nmultiline = '^BEGIN$'", &[]);
    let encodings = ["UTF-8", "UTF-16LE", "UTF-16BE"];
    for text in ["\u{feff}BEGIN\r\nÄ Ċ\r\n", "BEGIN\r\n📣\r\nBEGIN\r\n"] {
        encodings
            .iter()
            .for_each(|to| _ = site.sh(&format!("printf '{text}' | iconv -f UTF-8 -t {to} >>{to}")));
        site.once();
    }
    encodings.iter().for_each(|path| _ = site.add(path, ["BEGIN\nÄ Ċ", "BEGIN\n📣", "BEGIN"]));
    site.gets("", [""; 0]);
}

#[test]
fn latin1_with_carriage_returns_is_converted_on_request() {
    let mut site = Site::with("[[files]]\npaths = ['*']\nencoding = 'latin1'", &[]);
    site.sh(r"printf 'caf\xe9\rtwo\r' >a").once().gets("a", ["café", "two"]);
}

#[test]
fn a_containers_partial_lines_are_joined_across_a_rotation_and_a_restart() {
    let mut site = Site::with("[[files]]\npaths = ['*.log']\nnewline-wait-ms = 0", &[]);
    site.sh("printf '2025-06-01T10:00:00.1Z %s\n' 'stdout P {one ' 'stderr F warning' >0.log").once();
    site.sh("mv 0.log 0.log.20250601-100001; echo '2025-06-01T10:00:02Z stdout F two}' >0.log").once();
    site.sh(r#"printf '{"log":"%s","stream":"stdout","time":"2025-06-01T10:00:03Z"}\n' $(printf %016384d 0) '1\n' >d.log"#);
    site.once().add("0.log", ["warning", "{one two}"]).gets("d.log", [format!("{:016385}", 1)]);
    let joined = &site.records(&site.topic)[1];
    assert_eq!(
        (header(joined, "stream"), header(joined, "container-time")),
        (Some("stdout"), Some("2025-06-01T10:00:00.1Z"))
    );
}

#[test]
fn a_last_line_without_a_newline_is_sent_after_a_time() {
    let mut site = Site::with("[[files]]\npaths = ['a']\nnewline-wait-ms = 100", &[]);
    site.sh("printf '1\nFATAL' >a").once().gets("a", ["1", "FATAL"]);
    site.start().sh("printf '\nhalf' >>a").gets("a", ["half"]).sh("echo way >>a").gets("a", ["way"]).ends();
    let records = site.records(&site.topic);
    assert_eq!((header(&records[2], "unterminated"), header(&records[3], "piece")), (Some("1"), Some("1")));
}

#[test]
fn half_a_line_can_wait_for_the_next_run() {
    let mut site = Site::with("[[files]]\npaths = ['a']\nnewline-wait-ms = 0", &[]);
    site.sh("printf thr >a").once().sh("echo ee >>a").once().gets("a", ["three"]);
}

#[test]
fn an_input_with_a_mask_keeps_half_a_line_and_names_its_file() {
    let mut site = Site::with("[[files]]\npaths = ['*.log']\nfrom = 'end'\nmask = ['[0-9]{4}']", &[]);
    site.sh(r"printf 'old\ncard 1' >a.log; echo old >b.log").once();

    let (is_ok, log) = site.sh(r"printf '234\ncard 567' >>a.log").try_once();
    assert!(
        is_ok && log.contains("unfinished line") && log.contains("a.log") && !log.contains("b.log"),
        "{log}"
    );
    site.gets("a.log", ["card ****"]);

    let (is_ok, log) = site.sh("echo 8 >>a.log").try_once();
    assert!(is_ok && !log.contains("WARN"), "{log}");
    site.gets("a.log", ["card ****"]);
}

#[test]
fn a_stack_trace_stays_whole_across_a_rotation_and_a_restart() {
    let mut site =
        Site::with("[[files]]\npaths = ['a']\nmultiline = '^\\d'\nmultiline-wait-ms = 600000", &[]);
    site.sh("printf '0\n1 boom\n at a\n' >t; mv t a").start().gets("a", [0]).stop().start();
    site.sh("mv a a.1; echo ' at b' >>a.1; printf ' at c\n2\n' >a")
        .gets("a", ["1 boom\n at a\n at b\n at c"]);
}

#[test]
fn a_long_line_is_split_truncated_or_skipped_and_counted() {
    for (choice, records) in [("split", 3), ("truncate", 1), ("skip", 0)] {
        let mut site = Site::with(&format!("[[files]]\npaths = ['a']\nlong-lines = '{choice}'"), &[]);
        site.sh("printf 'before\n%01572864d\nafter\n' 0 >a").start().until("lines_too_long", 1);
        site.add("a", ["before"]).add("a", vec!["0".repeat(512 * 1024); records]).gets("a", ["after"]);
    }
}

#[test]
fn dropped_lines_are_counted_apart_from_losses_and_secrets_are_masked() {
    let config = "[[files]]\npaths = ['a.log']\ndrop = ['^DEBUG']\nmask = ['key=(?<secret>\\S+)']";
    let mut site = Site::with(config, &[]);
    site.sh(r"printf 'DEBUG 1\nkey=abc used\nDEBUG 2\n' >a.log").start().gets("a.log", ["key=*** used"]);
    site.until("records_filtered", 2).until("records_read", 3).until("records_dropped", 0);

    // The position has passed the dropped lines too.
    site.stop().sh("sed -i /^drop/d ../agent.toml; echo DEBUG 3 >>a.log").once().gets("a.log", ["DEBUG 3"]);
}
