//! ZooKeeper clients of a secured server, and a secured broker on ZooKeeper.

use std::process::{Command, Stdio};
use std::time::Duration;

use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{Java, Server, eventually, four_letter, loggos, python, root};
use loggos_registry::{RegistrySecurity, Session, SessionOptions};
use loggos_trust::{ClusterSecret, Credentials};

use crate::support::scratch::Scratch;

/// A secured server with the users `app` and `cert`, and the address of its ZooKeeper port.
fn with_users(scratch: &Scratch) -> (Server, String) {
    let server = Server::secured(&["--unused-check-ms", "200"]);
    let create = format!("registry user create --path /apps/a {}", server.as_server());
    scratch.write("password", "\u{feff}se:cret\r\n");
    scratch.ok(&format!("{create} app --group billing --password-file password"));
    scratch.ok(&format!("{create} cert --certificate"));
    scratch.run(&format!("{create} app --output elsewhere"), 1, &["exists"]);
    let address = server.addresses().coordinator.expect("a combined server").to_string();
    (server, address)
}

fn output(command: &mut Command) -> (bool, String) {
    let output = command.stdin(Stdio::null()).output().expect("it starts");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn registry_users_are_confined_to_their_subtrees_and_others_get_nothing() {
    let scratch = Scratch::new();
    let (server, address) = with_users(&scratch);
    let (own, port) = (server.as_server(), address.parse().unwrap());
    assert_eq!([four_letter(port, "ruok"), four_letter(port, "isro")], ["imok", "rw"]);
    assert!(four_letter(port, "cons").contains("requires TLS"));
    assert!(four_letter(port, "dump").contains("not in the whitelist"));
    scratch.run(&format!("registry ls / --coordinator {address}"), 1, &["requires TLS", "--client-config"]);
    server.logs(&["127.0.0.1", "doesn't use TLS"]);
    for user in ["app", "cert"] {
        let login = format!("--coordinator {address} --client-config {user}-registry/client.properties");
        scratch.ok(&format!("registry set /apps/a/{user} hello --create {login}"));
        scratch.run(&format!("registry set /controller x {login}"), 1, &["not authorized"]);
    }
    server.logs(&["user app has no such access"]);

    scratch.produce(&format!("orders {own}"), "first\n");
    let member =
        format!("--group billing --registry {address} --registry-config app-registry/client.properties");
    scratch.run(&format!("consume orders --from beginning --max 1 {member} {own}"), 0, &["first"]);

    if let Some(python) = python() {
        let script = root().join("tests/interop/python/kazoo_secured.py");
        let (is_ok, printed) = output(Command::new(python).arg(script).arg(&address).arg(scratch.path("")));
        assert!(is_ok, "{printed}");
    }

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let security = RegistrySecurity::from_file(scratch.path("cert-registry/client.properties")).unwrap();
    let session = runtime
        .block_on(Session::connect_with(&address, SessionOptions::new(Duration::from_secs(30), security)))
        .unwrap();
    assert!(runtime.block_on(session.get("/apps/a")).unwrap().is_some());
    scratch.ok(&format!("registry user delete cert {own}"));
    eventually("a deleted user loses its access", || {
        runtime.block_on(session.get("/apps/a")).is_err_and(|error| !error.retriable())
    });
}

#[test]
fn a_session_follows_its_keystore_and_a_failed_handshake_gives_its_cause() {
    let scratch = Scratch::new();
    let (mut server, address) = with_users(&scratch);
    scratch.ok(&format!("registry user create --path /apps/b {} next --certificate", server.as_server()));
    let keystore = scratch.path("cert-registry/client.pem");
    let properties = |authority: &std::path::Path| {
        let stores = [("trustStore", authority), ("keyStore", &keystore)];
        let lines =
            stores.map(|(store, path)| format!("zookeeper.ssl.{store}.location={}\n", path.display()));
        format!("zookeeper.client.secure=true\n{}", lines.concat())
    };

    let stranger = Credentials::new(ClusterSecret::generate(), &[]).expect("credentials");
    scratch.write("stranger.pem", stranger.authority().pem());
    scratch.write("distrusting", properties(&scratch.path("stranger.pem")));
    let failing =
        scratch.start(&format!("registry ls / --coordinator {address} --client-config distrusting"));

    scratch.write("trusting", properties(&server.ca_file()));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let security = RegistrySecurity::from_file(scratch.path("trusting")).unwrap();
    let options = SessionOptions::new(Duration::from_secs(30), security);
    let session = runtime.block_on(Session::connect_with(&address, options)).unwrap();
    let may_read_next = || runtime.block_on(session.get("/apps/b")).is_ok_and(|node| node.is_some());
    assert!(!may_read_next());

    std::fs::rename(scratch.path("next-registry/client.pem"), &keystore).unwrap();
    failing.ends(1, &["TLS handshake with", "invalid peer certificate", "zookeeper.ssl.trustStore.location"]);

    server.stop();
    server.restart();
    eventually("it reconnects with the new certificate", may_read_next);
}

#[test]
#[ignore = "starts several JVMs: make interop"]
fn interop_zkcli_and_curator_log_in_over_tls_during_a_rotation() {
    let scratch = Scratch::new();
    let (server, address) = with_users(&scratch);
    scratch.ok(&format!("secret rotate {}", server.as_server()));
    let java = |home: &str, line: String| {
        output(Java::of(home).lean().command().current_dir(scratch.path("")).args(line.split_whitespace())).1
    };
    let jaas = "-Djava.security.auth.login.config=app-registry/jaas.conf";
    for (options, user, command, expected) in [
        (jaas, "app", "create /apps/a/s x sasl:app:cdrwa", "Created /apps/a/s"),
        ("", "cert", "create /apps/a/x x x509:CN=cert:cdrwa", "Created /apps/a/x"),
        ("", "cert", "get /cluster/id", "Insufficient permission"),
    ] {
        let main = format!("org.apache.zookeeper.ZooKeeperMain -server {address}");
        let printed = java(
            "zookeeper",
            format!("{options} {main} -client-configuration {user}-registry/client.properties {command}"),
        );
        assert!(printed.contains(expected), "{printed}\n{}", server.log());
    }
    let properties = std::fs::read_to_string(scratch.path("app-registry/client.properties")).unwrap();
    let flags: String = properties.lines().map(|line| format!("-D{} ", line.replace('\\', ""))).collect();
    let printed = java("curator", format!("{jaas} {flags} loggos.Recipes {address}/apps/a"));
    assert!(printed.contains("curator: ok"), "{printed}\n{}", server.log());
}

#[test]
#[ignore = "starts a JVM: make interop"]
fn interop_a_secured_broker_locks_and_unlocks_its_nodes_in_zookeeper() {
    let Some(zookeeper) = ZooKeeper::start() else { return };
    let (scratch, address) = (Scratch::new(), format!("{}/kafka", zookeeper.address()));
    scratch.write("zk", "zookeeper.client.secure=false\ndigest.username=broker\ndigest.password=p\n");
    scratch.ok("secret new secret");
    let [config, secret] = ["zk", "secret"].map(|name| scratch.path(name).display().to_string());
    let server =
        Server::secured(&["--coordinator", &address, "--coordinator-config", &config, "--secret", &secret]);
    let own = format!("{} --coordinator {address} --coordinator-config zk", server.as_server());
    server.logs(&["digest password and no TLS"]);
    let anybody_may = |words: &[&str]| {
        loggos(&[&["registry"], words, &["--coordinator", &address]].concat()).status.success()
    };
    scratch.ok(&format!("topic create orders {}", server.as_server()));
    assert!(!anybody_may(&["set", "/brokers/topics/orders", "x"]));
    for (mode, is_open) in [("open", true), ("required", false)] {
        scratch.ok(&format!("security {mode} --yes {own}"));
        assert_eq!(anybody_may(&["set", "/brokers/topics/orders/partitions", ""]), is_open);
        assert_eq!(anybody_may(&["ls", "/config/users"]), is_open);
        assert!(anybody_may(&["ls", "/brokers/ids"]));
    }
}
