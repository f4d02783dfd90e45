//! `--secure` on a server of a cluster that exists.

use loggos_harness::combined::cluster;
use loggos_harness::{ANY_PORT, STEADY, Server, eventually, free_address, http_get, loggos_ok};
use tempfile::TempDir;

use crate::support::scratch::{Running, Scratch};
use crate::support::secured::wait_until_ready;

const REFUSAL: [&str; 3] = ["First remove the flag", "securing-a-cluster.md", "loggos security required"];
const SECURED: &str = "clients need TLS and a login";

/// A `loggos serve` on free ports, whose data directory is `name`.
fn serve(scratch: &Scratch, name: &str, flags: &str) -> Running {
    scratch.start(&format!(
        "serve --data-dir {name} --listen {ANY_PORT} --coordinator-listen {ANY_PORT} --http-listen {ANY_PORT} \
         --peer-listen {} --bulk-listen {ANY_PORT} {} {flags}",
        free_address(),
        STEADY.join(" ")
    ))
}

fn says(server: &Running, words: &str) {
    eventually(words, || server.log().contains(words));
}

fn with_flag(server: &Server) -> Vec<String> {
    server.arguments().into_iter().chain(["--secure".to_owned()]).collect()
}

fn restart_with_flag(server: &mut Server) {
    assert_eq!(server.stop(), Some(0));
    server.set_arguments(with_flag(server));
    server.restart();
}

#[test]
fn three_servers_refuse_the_flag_until_their_cluster_is_secured() {
    let dir = TempDir::new().unwrap();
    let scratch = Scratch::new();
    let mut servers = cluster(&dir, &STEADY);
    let open: Vec<_> = servers.iter().map(Server::arguments).collect();

    for server in &mut servers {
        assert_eq!(server.stop(), Some(0));
        server.set_arguments(with_flag(server));
    }
    let logs: Vec<_> = servers.iter_mut().map(Server::spawn).collect();
    for (server, log) in servers.iter_mut().zip(logs) {
        let mut status = None;
        eventually("the server ends", || {
            status = server.has_ended();
            status.is_some()
        });
        assert_eq!(status.unwrap().code(), Some(2));
        let log = log.join().unwrap();
        assert!(REFUSAL.iter().all(|words| log.contains(words)), "{log}");
    }

    // The guide's way for a cluster on loopback.
    let mut logs = Vec::new();
    for (server, open) in servers.iter_mut().zip(open) {
        server.set_arguments([open, vec!["--names".to_owned(), "localhost".to_owned()]].concat());
        logs.push(server.spawn());
    }
    servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
    wait_until_ready(servers[0].data_dir(), 6);
    scratch.ok(&format!("security required --yes {}", servers[0].as_server()));
    restart_with_flag(&mut servers[1]);
    scratch.run(&format!("topic list --bootstrap {}", servers[1].bootstrap()), 1, &[]);
}

#[test]
fn a_server_that_was_down_learns_that_its_cluster_is_secured_or_opened() {
    let dir = TempDir::new().unwrap();
    let scratch = Scratch::new();
    let mut servers = cluster(&dir, &[&["--names", "localhost"], &STEADY[..]].concat());
    let own = servers[0].as_server();
    wait_until_ready(servers[0].data_dir(), 6);

    assert_eq!(servers[1].stop(), Some(0));
    let arguments = with_flag(&servers[1]);
    servers[1].set_arguments(arguments);
    wait_until_ready(servers[0].data_dir(), 4);
    scratch.ok(&format!("security required --yes --force {own}"));
    servers[1].restart();
    scratch.run(&format!("topic list --bootstrap {}", servers[1].bootstrap()), 1, &[]);

    scratch.ok(&format!("security open --yes {own}"));
    scratch.ok(&format!("secret rotate {own}"));
    assert_eq!(servers[1].stop(), Some(0));
    servers[1].restart();
    loggos_ok(&["topic", "list", "--bootstrap", &servers[1].bootstrap()]);
    eventually("it reports nothing", || http_get(servers[1].addresses().http, "/readyz").1 == "ready\n");
}

#[test]
fn a_new_server_with_the_flag_enters_no_open_cluster() {
    let scratch = Scratch::new();
    let peer = free_address().to_string();
    let first = Server::start(&[&["--names", "localhost", "--peer-listen", &peer], &STEADY[..]].concat());
    let own = first.as_server();
    wait_until_ready(first.data_dir(), 2);
    scratch.ok(&format!("secret rotate {own}"));

    let secret = format!("--secret {}", first.secret_file());
    let coordinator = first.addresses().coordinator.unwrap();
    let alone = format!("--secure {secret} --coordinator {coordinator}");
    serve(&scratch, "alone", &alone).ends(2, &REFUSAL);
    serve(&scratch, "supplied", &format!("--secure {secret} --join {peer}")).ends(2, &REFUSAL);
    serve(&scratch, "joiner", &format!("--secure --join {peer}")).ends(2, &REFUSAL);
    let members = loggos_ok(&["coordinator", "members", "--data-dir", first.data_dir().to_str().unwrap()]);
    assert_eq!(members.lines().count(), 2, "{members}");

    // The chart's hook.
    let drain = |replicas: u16| format!("kubernetes drain --secure --voters 1 --replicas {replicas} {own}");
    scratch.run(&drain(2), 2, &["secure=false", "loggos security required"]);
    scratch.ok(&drain(1));

    // With another secret, the hook must not take the cluster for one that is down.
    scratch.ok("secret new secret");
    let takeover = "kubernetes drain --secure --may-be-down --voters 1 --replicas 2 --data-dir .";
    scratch.run(&format!("{takeover} --bootstrap {}", first.bootstrap()), 2, &["secure=false"]);

    let joiner = serve(&scratch, "joiner", &format!("--join {peer}"));
    says(&joiner, "is up");
    wait_until_ready(first.data_dir(), 4);

    scratch.ok(&format!("secret rotate --drop-old {own}"));
    scratch.ok(&format!("security required --yes {own}"));
    scratch.ok(&drain(2));
    says(&serve(&scratch, "second", &alone), SECURED);

    scratch.ok(&format!("security open --yes {own}"));
    scratch.ok(&drain(2));
    says(&serve(&scratch, "third", &alone), "has overridden --secure");
    says(&serve(&scratch, "fourth", &format!("--secure {secret} --join {peer}")), "has overridden --secure");
}

#[test]
fn a_lone_server_is_secured_also_after_a_rotation_until_it_is_opened() {
    let scratch = Scratch::new();
    let mut server = Server::start(&[&["--names", "localhost"], &STEADY[..]].concat());
    let own = server.as_server();
    let as_stranger = format!("topic list --bootstrap {}", server.bootstrap());
    wait_until_ready(server.data_dir(), 2);
    scratch.ok(&format!("secret rotate {own}"));

    restart_with_flag(&mut server);
    assert_eq!(server.stop(), Some(0));
    server.restart();
    wait_until_ready(server.data_dir(), 2);
    scratch.run(&as_stranger, 1, &[]);

    scratch.ok(&format!("security open --yes {own}"));
    assert_eq!(server.stop(), Some(0));
    server.restart();
    scratch.ok(&as_stranger);
}
