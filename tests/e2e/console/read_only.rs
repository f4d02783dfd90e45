//! A port that may change nothing, and the commands that change the coordinator all the same.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use loggos_harness::combined::cluster;
use loggos_harness::{STEADY, Server, eventually, free_address, loggos_ok};
use tempfile::TempDir;

use crate::support::scratch::Scratch;
use crate::support::secured::wait_until_ready;

/// A body that most of the routes understand.
const BODY: &str = r#"{"schema": "\"long\"", "compatibility": "NONE", "mode": "READONLY", "name": "new"}"#;
/// What each parameter of a route is replaced with.
const PARAMETERS: [(&str, &[&str]); 6] = [
    ("{topic}", &["t"]),
    ("{partition}", &["0"]),
    ("{group}", &["g"]),
    ("{name}", &["status", "stat_reset", "srst", "connection_stat_reset", "crst", "set_trace_mask", "stmk"]),
    ("{*path}", &["topics", "topics/t/delete", "cell/voters"]),
    ("{*rest}", &["s", "s/versions", "s/versions/1"]),
];

fn status(address: SocketAddr, method: &str, path: &str, body: &str) -> u16 {
    let request = ureq::http::Request::builder().method(method).uri(format!("http://{address}{path}"));
    let request = request.header("content-type", "application/json").body(body).expect("a request");
    let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
    agent.run(request).expect("the port responds").status().as_u16()
}

/// Paths for all routes of the server's routers, which it logs.
fn paths(server: &Server) -> BTreeSet<String> {
    server.logs(&["/commands/voters"]);
    let log = server.log().replace('\\', "");
    let routes = log.split("): \"/").skip(1).filter_map(|rest| Some(format!("/{}", rest.split_once('"')?.0)));

    let mut paths: BTreeSet<String> = routes.filter(|path| !path.contains("fallback")).collect();
    for (parameter, values) in PARAMETERS {
        let fill = |path: &String| Vec::from_iter(values.iter().map(|value| path.replace(parameter, value)));
        paths = paths.iter().flat_map(fill).collect();
    }
    assert!(!paths.iter().any(|path| path.contains('{')), "a parameter has no value: {paths:?}");
    paths
}

#[test]
fn no_route_of_a_read_only_port_changes_anything() {
    let api = free_address();
    let flags = ["--console", "read", "--api-listen", &api.to_string(), "--log", "info,loggos_runtime=debug"];
    let server = Server::start(&[&flags[..], &STEADY].concat());
    let http = server.addresses().http;

    // `--api-listen` has its own policy, and no commands.
    loggos_ok(&["topic", "create", "t", "--bootstrap", &server.bootstrap()]);
    assert_eq!(status(api, "POST", "/subjects/s/versions", r#"{"schema": "\"int\""}"#), 200);
    assert_eq!(status(api, "POST", "/commands/transfer", ""), 404);

    let mut refused = BTreeSet::new();
    for path in paths(&server) {
        for method in ["POST", "PUT", "PATCH", "DELETE"] {
            let status = status(http, method, &path, BODY);
            assert!([403, 404, 405, 501].contains(&status), "{method} {path} gets {status}");
            if status == 403 {
                refused.insert(format!("{method} {path}"));
            }
        }

        // These are ZooKeeper's changes, which are GETs.
        if path.starts_with("/commands/") && status(http, "GET", &path, "") == 200 {
            assert_eq!(path, "/commands/status");
        }
    }

    for change in [
        "POST /commands/voters",
        "POST /commands/remove",
        "POST /commands/transfer",
        "POST /api/cell/voters",
        "POST /ui/topics",
        "POST /topics/t/records",
        "POST /groups/g/offsets",
        "POST /subjects/s/versions",
        "DELETE /subjects/s",
        "PUT /config",
        "PUT /mode",
    ] {
        assert!(refused.contains(change), "{change} is not among {refused:?}");
    }
    assert_eq!(status(http, "GET", "/commands/status", ""), 200);
}

#[test]
fn only_a_command_that_reads_the_data_directory_changes_the_voters() {
    let dir = TempDir::new().unwrap();
    let scratch = Scratch::new();
    let servers = cluster(&dir, &[&["--console", "read"], &STEADY[..]].concat());
    let http = servers[0].addresses().http;
    let stranger = format!("--http {http} --bootstrap {}", servers[0].bootstrap());
    let own = servers[0].as_server();

    scratch.run(&format!("coordinator transfer 2 {stranger}"), 1, &["read-only", "--data-dir"]);
    let guessed = [("Host", "localhost"), ("Loggos-Token", "")];
    assert_eq!(loggos_harness::http(http, "POST", "/commands/transfer", &guessed).0, 403);
    scratch.run(
        &format!("coordinator transfer 2 {} --http {http}", servers[1].as_server()),
        1,
        &["read-only"],
    );

    let transfer = format!("coordinator transfer 2 {own}");
    eventually("the leadership moves", || scratch.start(&transfer).wait() == Some(0));

    // Three servers can't spare a voter, which the command says only to those who may change the voters.
    scratch.run(&format!("broker retire 1001 {stranger}"), 1, &["read-only"]);
    assert!(!loggos_ok(&["broker", "list", "--bootstrap", &servers[0].bootstrap()]).contains("retiring"));
    scratch.run(&format!("broker retire 1001 {own}"), 1, &["can't retire"]);
}

#[test]
fn the_cluster_secret_opens_the_commands_of_every_server() {
    let dir = TempDir::new().unwrap();
    let scratch = Scratch::new();
    let servers = cluster(&dir, &[&["--console", "read", "--names", "localhost"], &STEADY[..]].concat());
    wait_until_ready(servers[0].data_dir(), 6);

    // As in a pod of the chart.
    let data_dir = servers[0].data_dir().to_str().unwrap();
    let variables = [("LOGGOS_DATA_DIR", data_dir), ("LOGGOS_CLIENT_CONFIG", "/dev/null")];
    for (number, server) in (1..).zip(&servers) {
        let transfer = format!("coordinator transfer {number} --http {}", server.addresses().http);
        eventually("the leadership moves", || {
            scratch.start_with_variables(&transfer, &variables).wait() == Some(0)
        });
    }
}

#[test]
fn where_acls_are_enforced_a_change_of_the_coordinator_needs_a_login() {
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let server = Server::start(&[&["--set", authorizer], &STEADY[..]].concat());

    assert_eq!(status(server.addresses().http, "POST", "/commands/transfer", ""), 401);
    Scratch::new().run(&format!("coordinator add 9 {}", server.as_server()), 1, &["member"]);
}
