//! Real clients with the files that `loggos user` writes. Each script prints a line per file: `ok`, or the
//! error.

use std::process::Command;

use loggos_harness::{Java, have, peer_path};

use super::fixture::{Fixture, run_in, script, stores};
use super::token_endpoint::TokenEndpoint;
use crate::support::scratch::Scratch;

const OK: &str = ": ok";
const PASSWORDS: [(&str, &str); 3] = [("app", OK), ("scram-256", OK), ("plain", OK)];
/// How long a script may take beyond the time for which it produces.
const SCRIPT_DEADLINE_SECONDS: u64 = 300;

/// A script that makes rounds.
struct Client {
    command: Vec<String>,
    /// The kind of files that it reads.
    extension: &'static str,
    /// How long it produces with each.
    seconds: u64,
}

/// The path of something that `tests/setup` fetches, as a word of a command.
fn fetched(name: &str) -> Option<String> {
    loggos_harness::fetched(name).map(|path| path.display().to_string())
}

/// A JVM with the jars in this directory of `target/peers`.
fn jvm(jars: &str) -> Option<Java> {
    Some(Java::with_jars(&loggos_harness::fetched(jars)?).heap("256m").lean().log_level("warn"))
}

impl Client {
    fn new(command: &[&str]) -> Self {
        Self {
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            extension: "conf",
            seconds: 0,
        }
    }

    fn python(library: &str) -> Option<Self> {
        Some(Self::new(&[&fetched("python/bin/python")?, &script("round.py"), library]))
    }

    fn java(jars: &str, issuer: &TokenEndpoint) -> Option<Self> {
        let allowed = format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={}", issuer.url);
        let command = [jvm(jars)?.option(allowed).words(), vec![script("Round.java")]].concat();
        Some(Self { command, extension: "properties", seconds: 0 })
    }

    /// Runs it with the file of each stem; its line must have the words.
    #[track_caller]
    fn expect(&self, site: &Fixture, cases: &[&[(&str, &str)]]) {
        let cases: Vec<_> = cases
            .concat()
            .iter()
            .map(|(stem, words)| (format!("{stem}.{}", self.extension), *words))
            .collect();
        let mut command = Command::new("timeout");
        command.arg((SCRIPT_DEADLINE_SECONDS + self.seconds * cases.len() as u64).to_string());
        command.args(&self.command).args(cases.iter().map(|(file, _)| file));
        command
            .env("ROUND_SECONDS", self.seconds.to_string())
            .env("NODE_PATH", peer_path("node/node_modules"));
        let (_, output) = run_in(&site.dir, &mut command);
        eprintln!("{output}\n{}", site.server.log());
        for (file, words) in cases {
            assert!(
                output.lines().any(|line| line.starts_with(&file) && line.contains(words)),
                "{file} lacks {words:?}"
            );
        }
    }
}

/// What a client says for a wrong password, and when it may not write.
fn rejections<'a>(authentication: &'a str, authorization: &'a str) -> [(&'a str, &'a str); 4] {
    [
        ("no-tls", authentication),
        ("wrong-password", authentication),
        ("no-login", authorization),
        ("no-acl", authorization),
    ]
}

fn with_passwords() -> Fixture {
    Fixture::start(Scratch::new(), "").with_app().with_variants()
}

/// A server that also takes tokens, and certificates of the authority in `stores`.
fn with_every_login(stores: Scratch, issuer: &TokenEndpoint) -> Fixture {
    let flags = format!(
        "{} --set ssl.truststore.location={} --set ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/",
        issuer.server_flags,
        stores.path("ca.crt").display()
    );
    let site = Fixture::start(stores, &flags).with_app().with_oauth(issuer).with_variants();
    site.renew("certificate", "--certificate");
    site.derive("transaction", |text| text + "transactional.id=app-1\n");
    site.derive("foreign-transaction", |text| text + "transactional.id=other\n");
    for (stem, lines) in [
        ("pkcs12", "rsa.p12\nssl.keystore.password=store-pw"),
        ("jks", "app.jks\nssl.keystore.password=store-pw\nssl.key.password=key-pw"),
        ("pem", "pbe.pem\nssl.keystore.type=PEM\nssl.key.password=key-pw"),
    ] {
        site.derive(stem, |text| {
            format!("{}ssl.keystore.location={lines}\n", text.replace("SASL_SSL", "SSL"))
        });
    }
    site
}

fn java_logs_in_in_every_way(jars: &str) {
    let issuer = TokenEndpoint::start(3600);
    let Some(java) = Client::java(jars, &issuer) else { return };
    let Some(stores) = stores(&["--java"]) else { return };
    let logins = ["oauth", "certificate", "pem", "pkcs12", "jks", "transaction"].map(|stem| (stem, OK));
    let [_no_tls, rejected @ ..] = rejections("SaslAuthenticationException", "TopicAuthorizationException");
    let foreign = [("foreign-transaction", "TransactionalIdAuthorizationException")];
    let site = with_every_login(stores, &issuer);
    // Without TLS, Java retries until this limit and returns the reason only in its log.
    site.dir.write("no-tls.properties", site.read("no-tls.properties") + "max.block.ms=5000");
    java.expect(&site, &[&PASSWORDS, &logins, &rejected, &foreign, &[("no-tls", "TimeoutException")]]);
    site.server.logs(&["without TLS", "security.protocol=SASL_SSL"]);
}

#[test]
#[ignore = "many handshakes in a cold JVM: make interop"]
fn interop_java_4_logs_in_in_every_way() {
    java_logs_in_in_every_way("java/lib");
}

#[test]
#[ignore = "needs Kafka 3.9's jars: make interop"]
fn apache_kafka_3_9_client_logs_in_in_every_way() {
    java_logs_in_in_every_way("kafka-on-zookeeper/lib");
}

#[test]
fn librdkafka_logs_in_in_every_way() {
    let (Some(python), Some(stores)) = (Client::python("confluent"), stores(&[])) else { return };
    let issuer = TokenEndpoint::start(3600);
    let site = with_every_login(stores, &issuer);
    let certificates = [("certificate", OK), ("pkcs12", OK)];
    let rejected = rejections("Authentication failed", "Topic authorization failed");
    let more = [
        ("oauth", OK),
        ("transaction", OK),
        ("foreign-transaction", "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"),
    ];
    python.expect(&site, &[&PASSWORDS, &certificates, &rejected, &more]);
    if have("kcat") {
        Client::new(&[&script("round-kcat")]).expect(&site, &[&PASSWORDS, &certificates, &rejected]);
    }
}

#[test]
#[ignore = "it retries each refused login for 10 s: make interop"]
fn interop_kafka_python_logs_in_with_passwords() {
    let Some(client) = Client::python("kafka-python") else { return };
    client.expect(
        &with_passwords(),
        &[&PASSWORDS, &rejections("SaslAuthenticationFailed", "AuthorizationFailed")],
    );
}

#[test]
fn aiokafka_logs_in_with_passwords() {
    let Some(client) = Client::python("aiokafka") else { return };
    // It ignores the error code of ApiVersions, by which others learn that they lack TLS.
    let [_no_tls, rejected @ ..] = rejections("SaslAuthenticationFailed", "AuthorizationFailed");
    client.expect(&with_passwords(), &[&PASSWORDS, &rejected]);
}

#[test]
fn franz_go_logs_in_with_passwords() {
    let Some(program) = fetched("go/secured") else { return };
    let rejected = rejections("SASL_AUTHENTICATION_FAILED", "AUTHORIZATION_FAILED");
    Client::new(&[&program]).expect(&with_passwords(), &[&PASSWORDS, &rejected]);
}

#[test]
fn kafkajs_logs_in_with_passwords() {
    let Some(_) = fetched("node/node_modules") else { return };
    let rejected = rejections("Authentication failed", "Not authorized");
    Client::new(&["node", &script("round.js")]).expect(&with_passwords(), &[&PASSWORDS, &rejected]);
}

#[test]
#[ignore = "takes five minutes: make interop"]
fn interop_clients_produce_across_sessions_of_ten_seconds() {
    let issuer = TokenEndpoint::start(60);
    let flags = format!("{} --set connections.max.reauth.ms=10000", issuer.server_flags);
    let site = &Fixture::start(Scratch::new(), &flags).with_app().with_oauth(&issuer);
    let clients = [
        (Client::java("java/lib", &issuer), "oauth"),
        (Client::java("kafka-on-zookeeper/lib", &issuer), "app"),
        (Client::python("confluent"), "app"),
        (Client::python("confluent"), "oauth"),
        // It does not re-authenticate, and reconnects instead.
        (Client::python("aiokafka"), "oauth"),
    ];
    std::thread::scope(|scope| {
        for (number, (client, login)) in clients.into_iter().enumerate() {
            let Some(client) = client else { continue };
            let (stem, extension) = (format!("{login}-{number}"), client.extension);
            site.dir.write(&format!("{stem}.{extension}"), site.read(&format!("{login}.{extension}")));
            scope.spawn(move || Client { seconds: 300, ..client }.expect(site, &[&[(&stem, OK)]]));
        }
    });
}

#[test]
#[ignore = "needs Kafka's tools: make interop"]
fn apache_kafka_tools_manage_users_with_the_file_of_an_administrator() {
    let Some(java) = jvm("kafka-tools/lib") else { return };
    let site = with_passwords();
    site.dir.write("password", "p\"a\\s;s,=$ü #\\");
    site.dir.ok("user create me --admin --password-file password");
    let tool = |line: &str, words: &str| {
        let mut command = java.command();
        command.args(line.split(' '));
        command.args(["--bootstrap-server", &site.server.bootstrap(), "--command-config", "me.properties"]);
        let (succeeded, output) = run_in(&site.dir, &mut command);
        assert!(succeeded && output.contains(words), "{line}: {output}");
    };
    let configs = "org.apache.kafka.tools.ConfigCommand --entity-type users --entity-name app";
    tool(
        &format!("{configs} --alter --add-config SCRAM-SHA-512=[iterations=8192,password=another]"),
        "Completed",
    );
    tool(&format!("{configs} --describe"), "SCRAM-SHA-512=iterations=8192");
    site.dir.produce("orders --client-config wrong-password.conf", "now right");
    site.run_as(
        "scram-256.conf",
        "consume orders --group app-1 --from beginning --stop-at-end",
        0,
        "now right",
    );
    tool(&format!("{configs} --alter --delete-config SCRAM-SHA-256"), "Completed");
    site.run_as("scram-256.conf", "topic list", 1, "SASL_AUTHENTICATION_FAILED");
    tool("org.apache.kafka.tools.TopicCommand --describe", "Topic: orders");
    tool("org.apache.kafka.tools.AclCommand --list --topic orders", "principal=User:app");
    tool("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand --describe --group app-1", "orders");
}
