//! The cluster secret and the security mode in ensembles of several servers: forming, joining, changing and
//! rotating.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use loggos_harness::combined::cluster;
use loggos_harness::{DEADLINE, STEADY, Server, eventually, free_port, loggos, loggos_ok};
use loggos_protocol::registry::policy_path::POLICY;
use loggos_registry::{Registry, RegistryError, RegistrySecurity, SessionOptions};
use loggos_trust::{ClusterSecret, ExchangeKey, Mode, Policy, Recipient, Trust};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::support::released_state;
use crate::support::scratch::{Running, Scratch};
use crate::support::secured::{Traffic, wait_until_ready};

const ANY_PORTS: &str =
    "--coordinator-listen 127.0.0.1:0 --http-listen 127.0.0.1:0 --bulk-listen 127.0.0.1:0";

fn says(server: &Running, words: &str) {
    eventually(words, || server.log().contains(words));
}

/// A peer port's response to a plain connection that sends these frames after its hello.
fn peer_response(address: &str, channel: u8, frames: &[u8]) -> String {
    let mut socket = TcpStream::connect(address).expect("the port is open");
    socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    socket
        .write_all(&[b"\0\0\0\x23lgpeer02", &[channel][..], &[0; 26], frames].concat())
        .expect("the port reads");
    let mut response = Vec::new();
    let _ = socket.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

fn assert_rejects_strangers(address: &str) {
    assert_eq!(peer_response(address, 1, &[]), "", "no Paxos channel");
    let (transfer, remove, policy) =
        (b"\0\0\0\x03\x03\0\0", b"\0\0\0\x06\x02\x03\0\0\0\0", b"\0\0\0\x02\x06\0");
    for question in [&transfer[..], remove, policy] {
        assert!(peer_response(address, 3, question).contains("needs the cluster secret"), "{question:?}");
    }
}

#[test]
fn a_secured_ensemble_forms_rotates_its_secret_and_admits_only_its_holders() {
    let scratch = Scratch::new();
    let peers = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let start = |at: usize, extra: &str| {
        let list = peers.join(",");
        scratch.start(&format!(
            "coordinator --data-dir {at} --servers {list} --peer-listen {} {ANY_PORTS} {extra}",
            peers[at]
        ))
    };
    let secret = |at: usize| ClusterSecret::read(&scratch.path(&format!("{at}/secret"))).unwrap();
    let (_witness, first, second) =
        (start(0, "--secure --witness"), start(1, "--secure"), start(2, "--secure"));
    says(&second, "clients need TLS and a login");
    says(&first, "clients need TLS and a login");
    assert_eq!((secret(0), secret(2)), (secret(1).for_witness(), secret(1)));
    assert_rejects_strangers(&peers[1]);
    says(&first, "peer port without the cluster secret");

    let old = secret(1);
    drop(second);
    scratch.run("secret rotate --data-dir 1", 0, &["server 3", "unavailable"]);
    scratch.run("secret rotate --drop-old --data-dir 1", 1, &["nothing is changed", "server 3"]);
    let second = start(2, "--secure");
    wait_until_ready(&scratch.path("1"), 3);
    scratch.ok("secret rotate --drop-old --data-dir 1");
    assert_eq!((secret(0), secret(2)), (secret(1).for_witness(), secret(1)));

    drop(second);
    scratch.write("old", old.to_text().as_bytes());
    for (flags, complaint) in
        [("--secure", "--secret FILE"), ("", "--secret FILE"), ("--secret old", "another cluster secret")]
    {
        std::fs::remove_dir_all(scratch.path("2")).unwrap();
        says(&start(2, flags), complaint);
        assert!(ClusterSecret::read(&scratch.path("2/secret")).ok().is_none_or(|own| own == old));
    }
    // On the directory that was given the wrong secret.
    says(&start(2, "--secret 1/secret"), "clients need TLS and a login");
}

#[test]
fn an_open_ensemble_gives_its_secret_to_a_server_that_joins_and_rejects_other_strangers() {
    let (scratch, peer) = (Scratch::new(), format!("127.0.0.1:{}", free_port()));
    let open = format!("coordinator --names cell.example {ANY_PORTS}");
    let first = scratch.start(&format!("{open} --data-dir a --peer-listen {peer}"));
    says(&first, "start a new cluster with --secure");
    assert_rejects_strangers(&peer);
    scratch.ok("registry set /before joined --create --data-dir a");
    // This one listens on loopback only, and has no security option.
    let _second = scratch
        .start(&format!("coordinator {ANY_PORTS} --data-dir b --peer-listen 127.0.0.1:0 --join {peer}"));
    wait_until_ready(&scratch.path("b"), 2);
    scratch.run("registry get /before --data-dir b", 0, &["joined"]);
}

#[test]
fn a_cluster_is_secured_and_opened_again_under_load() {
    let (dir, scratch) = (TempDir::new().unwrap(), Scratch::new());
    let servers = cluster(&dir, &[&["--names", "cluster.example"], &STEADY[..]].concat());
    let (own, plain) = (servers[0].as_server(), format!("--bootstrap {}", servers[1].bootstrap()));
    wait_until_ready(servers[0].data_dir(), 6);
    scratch.ok(&format!("topic create orders --partitions 3 {plain}"));
    scratch.ok(&format!("user create shop --produce orders {own}"));
    let traffic = Traffic::start("orders", &scratch.path("shop.properties"));
    let data_dir = servers[0].data_dir().to_str().unwrap();
    let registrations = || loggos_ok(&["registry", "ls", "-l", "/brokers/ids", "--data-dir", data_dir]);
    let before = registrations();

    scratch.run(&format!("security required {own}"), 1, &["shop", "--yes"]);
    scratch.ok(&format!("security required --yes {own}"));
    scratch.run(&format!("topic list {plain}"), 1, &[]);
    scratch.produce(&format!("replicated {own}"), "by all three\n");
    scratch.ok(&format!("secret rotate {own}"));
    scratch.ok(&format!("security open --yes {own}"));
    scratch.run(&format!("topic list {plain}"), 0, &["orders"]);

    let sent = traffic.stop();
    scratch.ok(&format!("secret rotate --drop-old {own}"));
    sent.assert_stored(&servers[0]);
    assert_eq!(registrations(), before, "no broker has lost its session");
}

#[test]
fn released_data_is_secured_and_a_broker_alone_needs_the_secret() {
    let scratch = released_state::unpack("fcea402/killed");
    let mut server = Server::start_in(&scratch.path("data"), &STEADY);
    let topics = loggos_ok(&["topic", "list", "--bootstrap", &server.bootstrap()]);
    assert_eq!(server.stop(), Some(0));
    server.restart_with(&[&["--secure"], &STEADY[..]].concat());
    scratch.run("topic list --data-dir data", 0, &[&topics]);
    assert_eq!(server.stop(), Some(0));
    server.restart_with(&STEADY);

    let coordinator = server.addresses().coordinator.unwrap();
    let broker =
        format!("serve --data-dir alone --listen 127.0.0.1:0 {ANY_PORTS} --coordinator {coordinator}");
    scratch.run(&broker, 2, &["--secret FILE"]);
    let alone = scratch.start(&format!("{broker} --secret data/secret {}", STEADY.join(" ")));
    says(&alone, "clients need TLS and a login");
    wait_until_ready(server.data_dir(), 3);
    scratch.ok("secret rotate --data-dir data");
    assert_eq!(&ClusterSecret::read(&scratch.path("alone/secret")).unwrap(), server.credentials().secret());
}

#[test]
fn securing_a_cluster_locks_out_a_former_server_and_keeps_its_clients() {
    let (scratch, peer) = (Scratch::new(), format!("127.0.0.1:{}", free_port()));
    let open = [&["--names", "cluster.example", "--peer-listen", &peer], &STEADY[..]].concat();
    let server = Server::start(&open);
    let (own, coordinator) = (server.as_server(), server.addresses().coordinator.unwrap().to_string());
    let join = |name: &str, flags: &str| {
        scratch.start(&format!(
            "coordinator {ANY_PORTS} --data-dir {name} --peer-listen 127.0.0.1:{} --join {peer} {flags}",
            free_port()
        ))
    };
    let secret = |name: &str| ClusterSecret::read(&scratch.path(&format!("{name}/secret"))).unwrap();
    let former = join("former", "");
    wait_until_ready(server.data_dir(), 3);
    scratch.ok(&format!("coordinator remove 2 {own}"));
    drop(former);
    let (_second, _witness) = (join("second", ""), join("witness", "--witness"));
    let alone =
        [&["--coordinator", &coordinator, "--secret", &server.secret_file()], &STEADY[..]].concat().join(" ");
    let _alone = scratch.start(&format!("serve --data-dir alone --listen 127.0.0.1:0 {ANY_PORTS} {alone}"));
    wait_until_ready(server.data_dir(), 5);
    scratch.ok(&format!("user create shop --admin {own}"));
    scratch.ok(&format!("user create job --admin --certificate {own}"));
    scratch.ok(&format!("registry user create solr --path /solr --certificate {own}"));
    let preview = format!("security required {own}");
    eventually("both certificates are known", || {
        let listed = loggos(&preview.split(' ').collect::<Vec<_>>()).stdout;
        ["user job, SHA-256", "registry user solr, SHA-256"]
            .iter()
            .all(|line| String::from_utf8_lossy(&listed).contains(line))
    });
    let old = server.credentials();
    let forged = old.authority().issue_client("job").unwrap();
    scratch.write("forged.pem", format!("{}{}", forged.key_pem, forged.chain_pem));

    scratch.run(&format!("{preview} --yes"), 0, &["has a new secret"]);
    let new = server.credentials().secret().clone();
    assert!(!new.is_rotating() && new.ids() != old.secret().ids());
    assert_eq!(
        [secret("second"), secret("alone"), secret("witness")],
        [new.clone(), new.clone(), new.for_witness()]
    );
    assert_eq!(&secret("former"), old.secret());
    let (kafka, registry) =
        (format!("--bootstrap {}", server.bootstrap()), format!("--coordinator {coordinator}"));
    let clients_work = || {
        scratch.ok("topic list --client-config shop.properties");
        scratch.ok("topic list --client-config job.properties");
        scratch.ok(&format!("registry ls /solr {registry} --client-config solr-registry/client.properties"));
    };
    clients_work();
    scratch.run(&format!("topic list --data-dir former {kafka}"), 1, &[]);
    scratch.run(&format!("registry ls / --data-dir former {registry}"), 1, &[]);
    scratch.write("forged", server.certificate_login(&scratch.path("forged.pem")));
    scratch.run("topic list --client-config forged", 1, &[]);

    scratch.run(&format!("secret replace {own}"), 1, &["user job", "--yes"]);
    scratch.ok(&format!("secret replace --yes {own}"));
    assert_ne!(secret("alone").ids(), new.ids());
    clients_work();
}

#[test]
fn a_supplied_secret_was_never_handed_out_and_is_kept() {
    let scratch = Scratch::new();
    scratch.ok("secret new secret");
    let server =
        Server::start(&[&["--secret", scratch.path("secret").to_str().unwrap()], &STEADY[..]].concat());
    wait_until_ready(server.data_dir(), 2);
    scratch.ok(&format!("security required --yes {}", server.as_server()));
    assert_eq!(server.credentials().secret(), &ClusterSecret::read(&scratch.path("secret")).unwrap());
}

/// A session with the server's own identity, and the policy in force.
async fn connect_as(server: &Server) -> (Registry, Policy) {
    let secret = server.credentials().secret().clone();
    let trust = Trust::fixed(Mode::Required, secret.clone());
    let security = RegistrySecurity::for_server(&trust, false).expect("a server's identity");
    let options = SessionOptions::new(Duration::from_secs(30), security);
    let address = server.addresses().coordinator.expect("a combined server").to_string();
    let registry = Registry::connect_with(&address, options).await.expect("a session");

    let record = registry.policy().await.expect("a response").expect("a policy");
    (registry, Policy::open(&record, &secret).expect("the server's secret"))
}

/// Stores the first step of a replacement. The server is not its recipient, and so never applies it.
async fn store_replacement(registry: &Registry, before: &Policy) {
    let secret = before.secret.replacing([].into());
    let policy = Policy { epoch: before.epoch + 1, mode: Mode::Required, was_opened: false, secret };
    let recipient = Recipient { key: ExchangeKey::generate().public().to_vec(), is_witness: false };
    registry.set_policy_for(before, &policy, &[recipient]).await.expect("it is stored");
}

#[test]
fn a_replacement_that_is_not_applied_yet_gives_way_only_to_its_repetition() {
    for flags in [&["--secure"][..], &["--names", "cluster.example"]] {
        let (scratch, runtime) = (Scratch::new(), Runtime::new().unwrap());
        let server = Server::start(&[flags, &STEADY[..]].concat());
        let own = server.as_server();
        wait_until_ready(server.data_dir(), 2);
        let (registry, before) = runtime.block_on(connect_as(&server));
        runtime.block_on(store_replacement(&registry, &before));

        scratch.run(&format!("secret rotate {own}"), 1, &["loggos secret replace --yes"]);

        scratch.ok(&format!("secret replace --yes {own}"));
        let new = server.credentials().secret().clone();
        assert!(!new.is_rotating() && new.ids() != before.secret.ids());
    }
}

#[test]
fn a_replacement_is_not_overwritten_until_its_recipient_restarts() {
    let scratch = Scratch::new();
    let flags = [&["--secure"], &STEADY[..]].concat();
    let mut server = Server::start(&flags);
    wait_until_ready(server.data_dir(), 2);
    let old = server.credentials().secret().clone();

    let broker = Runtime::new().unwrap().block_on(async {
        let (registry, before) = connect_as(&server).await;
        let broker = registry.policy_epochs().await.unwrap().into_keys().next().unwrap();
        let key = registry.exchange_key(broker).await.unwrap().unwrap();

        // The server can't open an entry for a witness, so the record lists its key and stays unapplied.
        let recipient = Recipient { key, is_witness: true };
        let policy = Policy {
            epoch: before.epoch + 1,
            mode: Mode::Required,
            was_opened: false,
            secret: old.replacing([].into()),
        };
        registry.set_policy_for(&before, &policy, &[recipient]).await.unwrap();
        format!("broker {broker}")
    });

    let replace = format!("secret replace --yes {}", server.as_server());
    scratch.run(&replace, 1, &["another replacement", &broker, "restart them"]);
    assert_eq!(server.credentials().secret(), &old);

    assert_eq!(server.stop(), Some(0));
    server.restart_with(&flags);
    wait_until_ready(server.data_dir(), 2);
    scratch.ok(&replace);
    let new = server.credentials().secret().clone();
    assert!(!new.is_rotating() && new.ids() != old.ids());
}

#[test]
fn a_server_that_missed_a_replacement_does_not_overwrite_it_and_catches_up() {
    let dir = TempDir::new().unwrap();
    let scratch = Scratch::new();
    let mut servers = cluster(&dir, &[&["--names", "cluster.example"], &STEADY[..]].concat());
    wait_until_ready(servers[0].data_dir(), 6);
    scratch.ok(&format!("security required --yes {}", servers[0].as_server()));
    let new = servers[0].credentials().secret().replacing([].into());

    // All servers but one get the first step.
    Runtime::new().unwrap().block_on(async {
        let (registry, before) = connect_as(&servers[0]).await;
        let mut recipients = Vec::new();
        for broker in registry.policy_epochs().await.unwrap().into_keys().skip(1) {
            let key = registry.exchange_key(broker).await.unwrap().unwrap();
            recipients.push(Recipient { key, is_witness: false });
        }
        let policy =
            Policy { epoch: before.epoch + 1, mode: Mode::Required, was_opened: false, secret: new.clone() };
        registry.set_policy_for(&before, &policy, &recipients).await.unwrap();
    });
    let has_new = |server: &Server| server.credentials().secret() == &new;
    eventually("the recipients apply it", || servers.iter().filter(|server| has_new(server)).count() == 2);
    servers.sort_by_key(has_new);

    // The restarts discard the recipients' keys.
    for server in &mut servers {
        assert_eq!(server.stop(), Some(0));
        server.restart();
    }
    wait_until_ready(servers[0].data_dir(), 6);

    let replace_on = |server: &Server| format!("secret replace --yes {}", server.as_server());
    scratch.run(&replace_on(&servers[0]), 1, &["run the command on its machine"]);

    // A crash of 0.4.0 could leave it with the new epoch and the old secret.
    assert_eq!(servers[0].stop(), Some(0));
    let [crashed, applied] = [0, 1].map(|index| servers[index].data_dir().join("security.json"));
    std::fs::copy(applied, crashed).unwrap();
    servers[0].restart();
    wait_until_ready(servers[0].data_dir(), 6);

    scratch.run(&replace_on(&servers[0]), 1, &["run the command on its machine"]);
    scratch.ok(&replace_on(&servers[1]));
    for server in &servers {
        assert_eq!(server.credentials().secret(), &new.supersede_previous());
    }
}

#[test]
fn a_policy_from_before_a_leak_blocks_no_command() {
    let (server, scratch) = (Server::secured(&[]), Scratch::new());
    wait_until_ready(server.data_dir(), 2);
    Runtime::new().unwrap().block_on(async {
        let (registry, before) = connect_as(&server).await;
        let leaked = Policy { secret: ClusterSecret::generate(), ..before };
        registry.session().create_path(POLICY).await.unwrap();
        registry.session().set(POLICY, &leaked.seal(), None).await.unwrap();
    });

    scratch.ok(&format!("secret rotate {}", server.as_server()));
}

#[test]
fn a_change_that_began_before_a_replacement_does_not_overwrite_it() {
    let server = Server::secured(&[]);
    wait_until_ready(server.data_dir(), 2);
    Runtime::new().unwrap().block_on(async {
        let (registry, before) = connect_as(&server).await;
        let seen = registry.session().get_latest(POLICY).await.unwrap();
        store_replacement(&registry, &before).await;

        let opened = Policy {
            epoch: before.epoch + 1,
            mode: Mode::Open,
            was_opened: false,
            secret: before.secret.clone(),
        };
        let written = registry.compare_and_set_policy(seen.as_ref(), &before, &opened, &[]).await;
        assert!(matches!(written, Err(RegistryError::Conflict)), "{written:?}");
    });
}
