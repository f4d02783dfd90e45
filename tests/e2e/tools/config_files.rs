//! The TOML files of every command, as people type them and as Windows saves them.

use std::process::Command;

use crate::support::scratch::Scratch;

#[test]
fn a_server_reads_bare_dotted_keys_quoted_numbers_and_utf16() {
    let dir = Scratch::new();
    let text = "\u{feff}threads = \"2\"\r\nread_only_mode = 'true'\r\nlisten = 'localhost:1'\r\nrack = 7\r\n\
                [set]\r\nnum.partitions = 3\r\nlog.cleanup.policy = ['compact', 'delete']\r\n";
    dir.write("c.toml", text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
    let dumped = [
        "threads = 2",
        "read-only-mode = true",
        r#"listen = "127.0.0.1:1""#,
        r#"rack = "7""#,
        r#""num.partitions" = "3""#,
        r#""log.cleanup.policy" = "compact,delete""#,
    ];
    dir.run("serve --config c.toml --dump-config", 0, &dumped);
}

#[test]
fn every_command_names_the_line_and_the_key_of_a_mistake() {
    let dir = Scratch::new();
    let serve = "serve --listen 127.0.0.1:0 --http-listen 127.0.0.1:0 --coordinator-listen 127.0.0.1:0 \
                 --peer-listen 127.0.0.1:0";
    let cases = [
        (serve, "\nthreads = 'two'", "line 2: threads: expected a whole number"),
        (serve, "[set]\nthreads = 2", "line 2: set.threads: this is not one of Kafka's"),
        (serve, "[set]\nnum.partitions = 'many'", "num.partitions is set in c.toml, line 2"),
        ("coordinator --dump-config", "\nlease-ms = -1", "line 2: lease-ms: expected a whole number from 0"),
        ("agent", "[spool]\nmax_bytes = '1'", "line 2: spool.max_bytes: expected a number from"),
        ("agent", "[files]\npaths = 'a'\nmultiline = '('", "line 3: files.multiline: expected a regular"),
        (
            "agent",
            "[[lines]]\nlisten = 'unix:a'\n[[lines]]\nlisten = 514",
            "line 4: lines.listen: expected tcp:",
        ),
        ("mirror", "[source]\ntopics = ['a', '*(']", "line 2: source.topics: expected a regular"),
        ("mirror", "\n[[source]]\nname = 1", "line 2: source: the key 'from' is missing"),
        ("agent", "[stdin]\ntopic = 'a b'", "line 2: stdin.topic: 'a b' is not"),
    ];
    for (command, text, expected) in cases {
        dir.write("c.toml", text);
        dir.run(&format!("{command} --config c.toml"), 2, &[expected]);
    }
}

#[test]
fn a_misspelt_variable_is_named_by_the_check_and_at_the_start() {
    let scratch = Scratch::new();
    let variables = [
        ("LOGGOS_SECURED", "true"),
        ("LOGGOS_BOOTSTRAP", "127.0.0.1:1"),
        ("LOGGOS_SERVICE_HOST", "127.0.0.1"),
        ("LOGGOS_PARTITIONS", "3"),
    ];
    let ports = "--listen 127.0.0.1:0 --coordinator-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
                 --http-listen 127.0.0.1:0";

    for (command, last_words) in [("config check", "are valid"), ("serve", "is up")] {
        let line = format!("{command} {ports} --set num.partitions=env:LOGGOS_PARTITIONS");
        let running = scratch.start_with_variables(&line, &variables);
        loggos_harness::eventually("it has reported", || running.log().contains(last_words));

        let log = running.log();
        assert!(
            log.contains("LOGGOS_SECURED is set") && log.contains("did you mean LOGGOS_SECURE?"),
            "{log}"
        );
        assert!(variables[1..].iter().all(|(name, _)| !log.contains(name)), "{log}");
    }
}

#[test]
fn the_check_refuses_nested_directories_as_a_start_does() {
    let dir = Scratch::new();
    std::fs::create_dir(dir.path("a")).expect("a directory");
    std::os::unix::fs::symlink("a", dir.path("link")).expect("a link");

    for (nested, cause) in [
        ("--log-dirs a,b --journal-dir b/journal", "must be outside"),
        ("--log-dirs a,b --journal-dir link/journal", "must be outside"),
        ("--data-dir data --journal-dir data/broker/journal", "must be outside"),
        ("--log-dirs a,a/inner", "a/inner"),
    ] {
        dir.run(&format!("config check {nested}"), 2, &[cause, "A server doesn't start"]);
    }
    dir.run("config check --log-dirs a,b --journal-dir b", 0, &["are valid"]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it needs LD_PRELOAD")]
fn the_check_names_a_hung_mount_and_ends() {
    let dir = Scratch::new();
    let library = dir.path("mount.so").display().to_string();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/support/hung_mount.c");
    let built =
        Command::new("cc").args(["-std=c23", "-shared", "-fPIC", source, "-ldl", "-o", &library]).status();
    assert!(built.expect("a C compiler, as the build needs").success(), "{source} doesn't compile");

    let checks = [
        ("--log-dirs a,hung", 0, "are valid"),
        ("--log-dirs hung", 2, "A server doesn't start"),
        ("--log-dirs a --journal-dir hung", 2, "A server doesn't start"),
    ];
    let running = checks.map(|(directories, code, verdict)| {
        let line = format!("config check {directories} --set loggos.disk.timeout.ms=500");
        (dir.start_with_variable(&line, "LD_PRELOAD", &library), code, verdict)
    });
    for (check, code, verdict) in running {
        check.ends(code, &["hung does not respond", verdict]);
    }
}
