//! Real serializers and clients of schema registries.

use std::process::Command;

use loggos_harness::{STEADY, Server, fetched, loggos_ok, peer_path, python, root};

/// Runs a client with the addresses of a new server, which it returns.
fn round(command: &mut Command) -> Server {
    let server = Server::start(&[&STEADY[..], &["--set", "group.initial.rebalance.delay.ms=0"]].concat());
    command.current_dir(root().join("tests/interop")).arg(format!("http://{}", server.addresses().http));
    let output = command.arg(server.bootstrap()).output().expect("it starts");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && said.contains("all is well"), "{said}");
    server
}

fn decoded(server: &Server, topic: &str, options: &str) -> String {
    let line = format!(
        "consume {topic} --decode --from beginning --stop-at-end -b {} {options}",
        server.bootstrap()
    );
    loggos_ok(&line.split_whitespace().collect::<Vec<_>>())
}

#[test]
fn confluents_python_serializers_work_in_all_formats_and_framings() {
    let Some(python) = python() else { return };
    let server = round(Command::new(python).arg("python/schemas_round.py"));
    let remote = format!("--schema-registry http://{}", server.addresses().http);
    for (topic, options) in
        ["avro", "json", "protobuf"].into_iter().flat_map(|topic| [(topic, ""), (topic, &*remote)])
    {
        let lines = decoded(&server, topic, options);
        assert_eq!(lines.matches(r#""home":{"city":"Oslo"}"#).count(), 3, "{topic} {options}: {lines}");
    }
}

#[test]
#[ignore = "make interop"]
fn interop_franz_go_uses_every_route() {
    let Some(program) = fetched("go/schemas") else { return };
    round(&mut Command::new(program));
}

#[test]
#[ignore = "make interop"]
fn interop_kafkajs_encodes_and_decodes_in_all_formats() {
    let Some(_) = fetched("node/node_modules/@kafkajs") else { return };
    let server =
        round(Command::new("node").arg("node/schemas.js").env("NODE_PATH", peer_path("node/node_modules")));
    // Its Protobuf framing lacks the message indexes.
    let lines = decoded(&server, "people", "--json");
    assert_eq!(
        [r#"{"name":"Ada"}"#, "message indexes"].map(|text| lines.matches(text).count()),
        [2, 1],
        "{lines}"
    );
}
