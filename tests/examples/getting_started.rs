//! The five programs of docs/guides/start.md, as the guide shows them. Only the broker's address is replaced.

#[allow(dead_code, reason = "its `main` has the default address")]
#[path = "../../client/examples/hello.rs"]
mod hello;

use std::fs;
use std::process::{Command, Stdio};

use loggos_harness::{DEADLINE, Java, STEADY, Server, fetched, have, loggos_ok, python, root};

const GUIDES_ADDRESS: &str = "127.0.0.1:9092";

/// The guide's block of code in this language.
fn program(language: &str) -> String {
    let guide = fs::read_to_string(root().join("docs/guides/start.md")).expect("the guide");
    let (_, rest) = guide.split_once(&format!("```{language}\n")).expect("a program");
    let (source, _) = rest.split_once("```").expect("its end");
    source.to_owned()
}

fn server_with_topic() -> Server {
    let server = Server::start(&STEADY);
    loggos_ok(&["topic", "create", "greetings", "--bootstrap", &server.bootstrap()]);
    server
}

/// The start of a command line. The time allows for Go to compile its client on a busy machine.
fn with_deadline() -> Command {
    let mut command = Command::new("timeout");
    command.arg("300s").stdin(Stdio::null());
    command
}

/// Saves a program as `file_name`, and gives that file to `runner` as its last argument.
fn assert_prints_hello(language: &str, file_name: &str, runner: &mut Command) {
    let source = program(language);
    assert!(source.contains(GUIDES_ADDRESS), "the program would not reach the test's server");

    let server = server_with_topic();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join(file_name);
    fs::write(&file, source.replace(GUIDES_ADDRESS, &server.bootstrap())).expect("a source file");

    let output = runner.arg(&file).output().expect("the program starts");
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).lines().any(|line| line == "hello"), "{output:?}");
}

#[test]
fn the_python_program_reads_its_record() {
    let Some(python) = python() else { return };
    assert_prints_hello("python", "hello.py", with_deadline().arg(python));
}

#[test]
fn the_java_program_reads_its_record() {
    let Some(java) = Java::fetched("java") else { return };
    assert_prints_hello("java", "Hello.java", with_deadline().args(java.heap("256m").lean().words()));
}

#[test]
fn the_go_program_reads_its_record() {
    if !have("go") || fetched("go/interop").is_none() {
        return;
    }

    // That module pins the client, which `tests/setup` has downloaded and compiled.
    let module = root().join("tests/interop/go");
    assert_prints_hello("go", "hello.go", with_deadline().args(["go", "run"]).current_dir(module));
}

#[test]
fn the_node_program_reads_its_record() {
    let Some(modules) = fetched("node/node_modules") else { return };
    assert_prints_hello("js", "hello.cjs", with_deadline().arg("node").env("NODE_PATH", modules));
}

#[tokio::test]
async fn the_rust_program_reads_its_record() {
    let example = include_str!("../../client/examples/hello.rs");
    let (_, after_header) = example.split_once(")]\n\n").expect("a header that ends with an attribute");
    assert_eq!(program("rust"), after_header);

    let server = server_with_topic();
    let bootstrap = server.bootstrap();
    let greeting = tokio::time::timeout(DEADLINE, hello::greet(&bootstrap)).await.expect("it ends in time");
    assert_eq!(greeting.expect("it succeeds"), "hello");
}
