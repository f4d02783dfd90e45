//! A server whose stdout and stderr lead to a full pipe that nobody reads.

use std::fs;
use std::io::{BufRead, BufReader, PipeReader, Write};
use std::process::{Command, Stdio};

use loggos_harness::wire::Client;
use loggos_harness::{Addresses, DEADLINE, Process, STEADY, binary, eventually, http_get, until};
use loggos_protocol::kafka::messages::DeleteGroupsRequest;
use rustix::fs::{OFlags, fcntl_setfl};

use crate::groups::error_codes::group;
use crate::support::scratch::Scratch;

/// Starts a server on a pipe that is full already.
fn start(scratch: &Scratch) -> (Process, Addresses, PipeReader) {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    fcntl_setfl(&writer, OFlags::NONBLOCK).expect("our own pipe");
    while writer.write(&[b'\n'; 512]).is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).expect("our own pipe");

    let mut command = Command::new(binary());
    command.args(["serve", "--data-dir"]).arg(scratch.path("data")).args(STEADY);
    for port in ["--listen", "--coordinator-listen", "--peer-listen", "--http-listen"] {
        command.args([port, "127.0.0.1:0"]);
    }
    command.stdin(Stdio::null()).stdout(writer.try_clone().expect("a descriptor")).stderr(writer);
    let process = Process::start(&mut command);

    let file = scratch.path("data/addresses.json");
    let addresses = until("the server is up", || serde_json::from_slice(&fs::read(&file).ok()?).ok());
    (process, addresses, reader)
}

#[test]
fn a_server_starts_serves_and_stops_while_its_log_is_not_read() {
    let scratch = Scratch::new();
    let (mut server, addresses, _reader) = start(&scratch);
    scratch.ok(&format!("topic create orders --bootstrap {}", addresses.kafka));
    scratch.produce(&format!("orders --bootstrap {}", addresses.kafka), "order\n");
    assert!(http_get(addresses.http, "/metrics").1.contains("loggos_log_lines_dropped_total 0"));
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn a_reader_that_returns_gets_the_banner_and_the_former_offsets() {
    let scratch = Scratch::new();
    let (_server, addresses, reader) = start(&scratch);
    let run = |line: &str| scratch.ok(&format!("{line} --bootstrap {}", addresses.kafka));
    run("topic create shared --partitions 1");
    let mut client = Client::try_connect(addresses.kafka, DEADLINE).expect("a connection");
    eventually("the commit is accepted", || client.commit("job", &[0]) == [0]);
    client.call(2, &DeleteGroupsRequest::default().with_groups_names(vec![group("job")]));

    let (sender, lines) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        BufReader::new(reader).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let mut log = String::new();
    eventually("the lines arrive", || {
        log.extend(lines.try_iter());
        log.contains("is up") && log.contains(r#"offsets="shared,0,5" group="job""#)
    });
    assert!(!log.contains("reserved"), "{log}");
}
