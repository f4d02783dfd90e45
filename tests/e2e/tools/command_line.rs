//! The binary's user interface: its banner, its help, its errors, its tools.

use std::io::Write;
use std::process::{Command, Stdio};

use loggos_harness::{Server, binary, loggos, loggos_ok};
use tempfile::TempDir;

fn rejection(arguments: &[&str]) -> String {
    let output = loggos(arguments);
    assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
    let printed = String::from_utf8(output.stderr).expect("text");
    assert!(!printed.contains("panicked"), "{printed}");
    printed
}

#[test]
fn usage_errors_are_one_message_that_names_the_option_and_exit_with_2() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("d").display().to_string();
    let free = [
        "--coordinator-listen",
        "127.0.0.1:0",
        "--peer-listen",
        "127.0.0.1:0",
        "--http-listen",
        "127.0.0.1:0",
    ];
    let serve = |more: &[&str]| rejection(&[&["serve", "--data-dir", &data], &free[..], more].concat());
    assert!(serve(&["--listen", "127.0.0.1:0", "--coordinator", "zk:port"]).contains("--coordinator"));
    assert!(serve(&["--listen", "nonsense"]).contains("--listen"));
    assert!(serve(&["--listen", "127.0.0.1:0", "--set", "no-equals-sign"]).contains("--set"));
    assert!(serve(&["--listen", "127.0.0.1:0", "--set", "num.partitions=many"]).contains("num.partitions"));
    assert!(serve(&["--listen", "127.0.0.1:0", "--log", "=,="]).contains("--log"));
    assert!(serve(&["--listen", "127.0.0.1:0", "--log", "yaml"]).contains("'yaml'"));
    for nowhere in
        ["PLAINTEXT://h:9092", "h:0", "0.0.0.0:9092", "[::]:9092", " h:9092", "h:70000", "h:9092/k", "h"]
    {
        for option in ["--advertise", "--replication-advertise"] {
            let printed = serve(&["--listen", "127.0.0.1:0", option, nowhere]);
            assert!(printed.contains(option) && printed.contains(nowhere), "{printed}");
        }
    }
    for nowhere in ["PLAINTEXT://0.0.0.0:9092", "PLAINTEXT://h:0", "h:9092", "SSL://h:9092", "PLAINTEXT://"] {
        let spelled = format!("advertised.listeners={nowhere}");
        let printed = serve(&["--listen", "127.0.0.1:0", "--set", &spelled]);
        assert!(printed.contains(nowhere.trim_start_matches("PLAINTEXT://")), "{printed}");
    }
    let two = "advertised.listeners=IN://b:29092,OUT://localhost:9092";
    assert!(serve(&["--listen", "127.0.0.1:0", "--set", two]).contains("--replication-advertise"));
    assert!(rejection(&["serve", "--config", "/nonexistent.toml"]).contains("--config"));
    assert!(rejection(&["serve", "--data-dir", "/proc/nowhere"]).contains("--data-dir"));
    assert!(rejection(&["sevre"]).contains("sevre"));
}

#[test]
fn a_data_directory_serves_one_process_at_a_time() {
    let server = Server::start(&[]);
    let dir = server.data_dir().display().to_string();
    let output = loggos(&["serve", "--data-dir", &dir, "--listen", "127.0.0.1:0"]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && printed.contains("in use by another process"), "{output:?}");
}

#[test]
fn the_configuration_that_is_printed_is_read_back() {
    let dir = TempDir::new().expect("a directory");
    let first =
        loggos_ok(&["serve", "--dump-config", "--listen", "127.0.0.1:19092", "--set", "num.partitions=7"]);
    let file = dir.path().join("loggos.toml");
    std::fs::write(&file, &first).expect("a file");
    let file = file.display().to_string();
    assert_eq!(loggos_ok(&["serve", "--config", &file, "--dump-config"]), first);
    let overridden = loggos_ok(&["serve", "--config", &file, "--listen", "127.0.0.1:1", "--dump-config"]);
    assert!(overridden.contains("127.0.0.1:1\""), "a flag wins over the file: {overridden}");
    std::fs::write(dir.path().join("bad.toml"), "lissten = \"x\"\n").expect("a file");
    let bad = dir.path().join("bad.toml").display().to_string();
    assert!(rejection(&["serve", "--config", &bad]).contains("lissten"));
}

#[test]
fn variables_that_are_set_to_nothing_or_to_a_number_are_understood() {
    let dump = |role: &str, variables: &[(&str, &str)]| {
        let output = Command::new(binary())
            .args([role, "--dump-config"])
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .output()
            .expect("the binary starts");
        assert!(output.status.success(), "{variables:?}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    let switches =
        [("LOGGOS_WITNESS", "1"), ("LOGGOS_READ_ONLY_MODE", "yes"), ("LOGGOS_RECONFIG_ENABLED", "0")];
    let switched = dump("coordinator", &switches);
    for line in ["witness = true", "read-only-mode = true", "reconfig-enabled = false"] {
        assert!(switched.contains(line), "{switched}");
    }
    let nothing = ["LOGGOS_WITNESS", "LOGGOS_SERVERS", "LOGGOS_THREADS", "LOGGOS_LISTEN", "LOGGOS_BROKER_ID"];
    let nothing = nothing.map(|name| (name, ""));
    for role in ["coordinator", "serve"] {
        assert_eq!(dump(role, &nothing), dump(role, &[]));
    }
}

#[test]
fn kafkas_spelling_of_its_listeners_is_taken() {
    let mut server = Server::start(&["--set", "advertised.listeners=PLAINTEXT://127.0.0.1:19092"]);
    let listed = loggos_ok(&["registry", "get", "/brokers/ids/1001", "--coordinator", &coordinator(&server)]);
    assert!(listed.contains("PLAINTEXT://127.0.0.1:19092"), "{listed}");
    server.stop();
}

fn coordinator(server: &Server) -> String {
    server.addresses().coordinator.expect("it has one").to_string()
}

#[test]
fn lines_go_in_and_come_out_by_the_tools_alone() {
    let mut server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "lines", "--partitions", "1", "--bootstrap", &bootstrap]);
    let lines: String = (0..5_000).map(|n| format!("line {n} of a file\n")).collect();
    let mut producer = Command::new(binary())
        .args(["produce", "lines", "--bootstrap", &bootstrap])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("the tool starts");
    producer.stdin.take().expect("a pipe").write_all(lines.as_bytes()).expect("the tool reads");
    assert!(producer.wait().expect("the tool ends").success());
    let consume = ["consume", "lines", "--from", "beginning", "--stop-at-end", "--bootstrap", &bootstrap];
    assert_eq!(loggos_ok(&consume), lines);
    assert!(loggos_ok(&["topic", "list", "--bootstrap", &bootstrap]).contains("lines"));
    assert!(loggos_ok(&["topic", "describe", "lines", "--bootstrap", &bootstrap]).contains("5000"));
    assert_eq!(server.stop(), Some(0));
    server.restart();
    assert_eq!(loggos_ok(&consume), lines, "the same after a restart");
    loggos_ok(&["topic", "delete", "lines", "--bootstrap", &bootstrap]);
    assert!(!loggos_ok(&["topic", "list", "--bootstrap", &bootstrap]).contains("lines"));
}
