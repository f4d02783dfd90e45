//! A secured cluster of the released binary, upgraded one server at a time, and the way back. Those of older
//! releases start from their stored states.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use loggos_harness::{Addresses, STEADY, Server, binary, eventually, free_port, released_binary};
use loggos_trust::{AUTHORITY_FILE, ClusterSecret};

use crate::support::downgrade::upgrade_and_downgrade;
use crate::support::released_state;
use crate::support::scratch::Scratch;
use crate::support::secured::{Acknowledged, Traffic, wait_until_ready};

fn succeeds(binary: &Path, scratch: &Scratch, line: &str) -> bool {
    let mut command = Command::new(binary);
    command
        .args(line.split_whitespace())
        .current_dir(scratch.path(""))
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    command.status().expect("the binary starts").success()
}

/// A server that is not started yet.
fn server(binary: &Path, data_dir: &Path, flags: &str) -> Server {
    let any = || SocketAddr::from(([127, 0, 0, 1], free_port()));
    let addresses = Addresses { kafka: any(), coordinator: Some(any()), http: any() };
    let flags: Vec<_> =
        flags.split_whitespace().chain(["--bulk-listen", "127.0.0.1:0"]).chain(STEADY).collect();
    let mut server = Server::at(data_dir, addresses, Vec::new(), &flags);
    binary.clone_into(&mut server.binary);
    server
}

/// Three servers of this binary, with the data directories `0` to `2`.
fn start_secured_cluster(binary: &Path, scratch: &Scratch) -> [Server; 3] {
    let peers = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut servers = [0, 1, 2].map(|at| {
        let flags = format!("--secure --servers {} --peer-listen {}", peers.join(","), peers[at]);
        server(binary, &scratch.path(&at.to_string()), &flags)
    });
    let logs = servers.each_mut().map(Server::spawn);
    servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
    wait_until_ready(&scratch.path("0"), 6);
    servers
}

/// Creates two topics, and users of each kind with their files.
fn create_users(released: &Path, scratch: &Scratch) {
    for command in [
        "topic create orders --partitions 3 --replication-factor 3 --config min.insync.replicas=2",
        "topic create events --partitions 3 --replication-factor 3 --config min.insync.replicas=2",
        "user create shop --produce orders",
        "user create job --produce events --certificate",
        "registry user create solr --path /solr",
        "registry user create nifi --path /nifi --certificate",
        "user create ops --admin",
        "registry user create ops --read /solr --certificate",
    ] {
        assert!(succeeds(released, scratch, &format!("{command} --data-dir 0")), "{command}");
    }
}

fn start_users_traffic(scratch: &Scratch) -> [Traffic; 2] {
    [("orders", "shop"), ("events", "job")]
        .map(|(topic, user)| Traffic::start(topic, &scratch.path(&format!("{user}.properties"))))
}

fn assert_files_work(servers: &[Server], scratch: &Scratch) {
    for server in servers {
        let kafka = server.bootstrap();
        let coordinator = server.addresses().coordinator.expect("a combined server");
        for user in ["shop", "job"] {
            scratch.ok(&format!("topic list --bootstrap {kafka} --client-config {user}.properties"));
        }
        for user in ["solr", "nifi"] {
            scratch.ok(&format!("registry set /{user} x --coordinator {coordinator} --client-config {user}-registry/client.properties"));
        }
    }
}

/// The certificate of the registry user `ops` never passes for the Kafka user of that name, and the others'
/// files outlast a new secret.
fn assert_logins_stay_apart(servers: &[Server], scratch: &Scratch) {
    scratch.write("stolen", servers[0].certificate_login(&scratch.path("ops-registry/client.pem")));
    scratch.run("topic list --client-config stolen", 1, &[]);
    scratch.ok("registry user delete ops --data-dir 0");
    scratch.run("topic list --client-config stolen", 1, &[]);
    scratch.ok("secret replace --yes --data-dir 0");
    assert_files_work(servers, scratch);
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_a_released_secured_cluster_upgrades_one_server_at_a_time() {
    let (Some(released), scratch) = (released_binary(), Scratch::new()) else { return };
    let mut servers = start_secured_cluster(&released, &scratch);
    create_users(&released, &scratch);
    let traffic = start_users_traffic(&scratch);

    for upgraded in 0..3 {
        let authority = std::fs::read(servers[upgraded].ca_file()).expect("its authority");
        assert_eq!(servers[upgraded].stop(), Some(0));
        servers[upgraded].binary = binary();
        servers[upgraded].restart();
        wait_until_ready(&scratch.path("0"), 6);
        assert_eq!(std::fs::read(servers[upgraded].ca_file()).expect("its authority"), authority);
        if upgraded == 0 {
            scratch.ok("secret replace --yes --data-dir 0");
            scratch.ok("secret rotate --data-dir 0");
        }
        assert_files_work(&servers, &scratch);
    }

    assert_logins_stay_apart(&servers, &scratch);
    traffic.map(Traffic::stop).iter().for_each(|sent| sent.assert_stored(&servers[0]));
}

#[test]
fn a_stopped_secured_cluster_of_56f79ce_keeps_its_users_and_records() {
    keep_users_and_records("56f79ce/secured");
}

#[test]
fn a_stopped_secured_cluster_of_e2f3fbe_keeps_its_users_and_records() {
    keep_users_and_records("e2f3fbe/secured");
}

/// The state has what [`create_users`] creates, and the numbers below 100 in each topic.
fn keep_users_and_records(archive: &str) {
    let scratch = released_state::unpack(archive);
    let authority = std::fs::read(scratch.path("0").join(AUTHORITY_FILE)).expect("its authority");

    let servers = start_secured_cluster(&binary(), &scratch);

    assert_eq!(std::fs::read(servers[0].ca_file()).expect("its authority"), authority);
    assert_files_work(&servers, &scratch);
    assert_logins_stay_apart(&servers, &scratch);
    for topic in ["orders", "events"] {
        Acknowledged { topic, count: 100 }.assert_stored(&servers[0]);
    }
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_of_a_secured_cluster_can_be_taken_back_with_its_new_users() {
    let (Some(released), scratch) = (released_binary(), Scratch::new()) else { return };
    let mut servers = start_secured_cluster(&released, &scratch);
    let start_traffic = |program: &Path, topic: &'static str, login: &str| {
        for command in [
            format!("topic create {topic} --partitions 3 --replication-factor 3"),
            format!("user create {topic} --produce {topic} {login}"),
        ] {
            assert!(succeeds(program, &scratch, &format!("{command} --data-dir 0")), "{command}");
        }
        Traffic::start(topic, &scratch.path(&format!("{topic}.properties")))
    };

    let mut traffic = vec![start_traffic(&released, "orders", "")];
    for (index, program) in upgrade_and_downgrade(&released, &[0, 1, 2]) {
        assert_eq!(servers[index].stop(), Some(0));
        servers[index].binary = program;
        servers[index].restart();
        wait_until_ready(&scratch.path("0"), 6);

        if servers.iter().all(|server| server.binary != released) {
            scratch.ok("secret rotate --data-dir 0");
            traffic.push(start_traffic(&binary(), "payments", ""));
            traffic.push(start_traffic(&binary(), "events", "--certificate"));
        }
    }

    assert_eq!(traffic.len(), 3);
    traffic.into_iter().for_each(|one| one.stop().assert_stored(&servers[0]));
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_a_released_secured_cluster_and_this_version_hand_each_other_the_secret() {
    let Some(released) = released_binary() else { return };
    for [first, second] in [[released.clone(), binary()], [binary(), released]] {
        let (scratch, peer) = (Scratch::new(), format!("127.0.0.1:{}", free_port()));
        let joins = format!("--join {peer} --peer-listen 127.0.0.1:{}", free_port());
        let mut servers = [
            server(&first, &scratch.path("a"), &format!("--names cell.example --peer-listen {peer}")),
            server(&second, &scratch.path("b"), &format!("--names cell.example {joins}")),
        ];
        servers.iter_mut().for_each(Server::restart);
        wait_until_ready(&scratch.path("a"), 4);
        scratch.ok("security required --yes --data-dir a");
        assert!(succeeds(&second, &scratch, "secret rotate --data-dir b"));
        assert!(succeeds(&first, &scratch, "secret rotate --drop-old --data-dir a"));
        let secret = |name: &str| ClusterSecret::read(&scratch.path(name)).expect("a secret");
        eventually("both have one secret", || secret("a/secret") == secret("b/secret"));
    }
}
