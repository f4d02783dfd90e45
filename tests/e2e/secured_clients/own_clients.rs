//! The Rust client with each mechanism, with the usual mistakes, and while its credentials change.

use std::process::Command;
use std::time::Duration;

use loggos_client::{Connection, Message, Producer, ProducerConfig};
use loggos_harness::{DEADLINE, eventually, have};
use loggos_protocol::kafka::messages::MetadataRequest;
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep};

use super::fixture::{Fixture, run_in, stores};
use super::token_endpoint::{CLIENT_SECRET, TokenEndpoint};
use crate::support::scratch::Scratch;

#[test]
fn every_mechanism_works_and_every_rejection_names_its_cause() {
    let issuer = TokenEndpoint::start(3600);
    let site =
        Fixture::start(Scratch::new(), &issuer.server_flags).with_app().with_oauth(&issuer).with_variants();
    for file in ["app.conf", "scram-256.conf", "plain.properties", "oauth.conf", "oauth.properties"] {
        site.dir.produce(&format!("orders --client-config {file}"), file);
    }
    assert_eq!(issuer.granted(), 2, "the connections of a process share a token");

    site.derive("no-truststore", |text| text.replace("ssl.ca.location", "#"));
    site.dir.write("wrong-secret.conf", site.read("oauth.conf").replace(CLIENT_SECRET, "another"));
    site.dir.write("wrong-token.conf", site.read("oauth.conf").replace(&issuer.url, "file:password"));
    for (file, words) in [
        ("wrong-password.conf", "as \"app\" with SCRAM-SHA-512"),
        ("no-tls.conf", "security.protocol=SASL_SSL"),
        ("no-login.conf", "security.protocol=SASL_SSL"),
        ("no-truststore.conf", "set ssl.truststore.location"),
        ("wrong-secret.conf", "invalid_client"),
        ("wrong-token.conf", "invalid_token"),
    ] {
        site.run_as(file, "topic list", 1, words);
    }
}

#[test]
fn a_busy_connection_outlives_its_session_and_its_token() {
    const LIFETIME_SECONDS: u64 = 8;
    let issuer = TokenEndpoint::start(LIFETIME_SECONDS);
    let flags = format!("{} --set connections.max.reauth.ms={LIFETIME_SECONDS}000", issuer.server_flags);
    let site = Fixture::start(Scratch::new(), &flags).with_app().with_oauth(&issuer);
    let keep_busy = async |file| {
        let (address, security) = (site.server.bootstrap(), site.security(file));
        let connection =
            Connection::open_with_security(&address, "test", &security, Instant::now() + DEADLINE);
        let (connection, request) = (connection.await.expect(file), MetadataRequest::default());
        for _ in 0..(LIFETIME_SECONDS + 1) * 5 {
            sleep(Duration::from_millis(200)).await;
            futures::future::try_join_all((0..3).map(|_| connection.call(&request, DEADLINE)))
                .await
                .expect(file);
        }
    };
    Runtime::new()
        .expect("a runtime")
        .block_on(futures::future::join(keep_busy("app.conf"), keep_busy("oauth.conf")));
    assert!(issuer.granted() >= 2);
}

#[test]
fn queued_records_outlast_a_change_of_password() {
    let site = Fixture::start(Scratch::new(), "").with_app();
    Runtime::new().expect("a runtime").block_on(async {
        let producer = Producer::with_security(
            ProducerConfig::new(&site.server.bootstrap()),
            site.security("app.properties"),
        );
        producer.send_one("orders", Message::of("before")).await.expect("written");
        let connection = producer.cluster().any().await.expect("connected");
        site.dir.ok("user renew app --output next");
        eventually("the old login ends", || connection.is_broken());
        let delivery = producer.queue(&"orders".into(), None, Message::of("after")).await.expect("queued");
        eventually("the login fails", || {
            producer.last_error().is_some_and(|error| error.contains("logging in"))
        });
        site.dir.write("app.properties", site.read("next"));
        assert_eq!(delivery.await.expect("written").offset.raw(), 1);
    });
}

/// A server whose keystore is `server.pem`, and `own.conf` for a client that trusts its authority.
fn with_own_certificate() -> Option<Fixture> {
    let dir = stores(&[])?;
    std::fs::copy(dir.path("app.pem"), dir.path("server.pem")).expect("copied");
    let flags = format!("--set ssl.keystore.location={}", dir.path("server.pem").display());
    let site = Fixture::start(dir, &flags).with_app();
    site.renew("own", "--ca ca.crt --password-file password");
    Some(site)
}

fn s_client(site: &Fixture, flags: &str) -> (bool, String) {
    let connect = ["s_client", "-connect", &site.server.bootstrap()];
    run_in(&site.dir, Command::new("openssl").args(connect).args(flags.split_whitespace()))
}

fn replace_certificate(site: &Fixture, name: &str) {
    site.dir.write("server.pem", site.read(&format!("{name}.pem")));
    site.server.signal(Signal::HUP);
    eventually("the new certificate is served", || {
        s_client(site, "").1.contains(&site.read(&format!("{name}.crt")))
    });
}

mod with_peers {
    use super::*;

    #[test]
    fn a_certificate_is_replaced_under_load_without_an_error() {
        let Some(site) = with_own_certificate() else { return };
        let (address, security) = (site.server.bootstrap(), site.security("own.conf"));
        std::thread::scope(|scope| {
            Runtime::new().expect("a runtime").block_on(async {
                let producer = Producer::with_security(ProducerConfig::new(&address), security.clone());
                let first = producer.cluster().any().await.expect("connected");
                let replacing =
                    scope.spawn(|| ["renewed", "rsa", "app"].map(|name| replace_certificate(&site, name)));
                while !replacing.is_finished() {
                    producer.send_one("orders", Message::of("load")).await.expect("written");
                    let opened = Connection::open_with_security(
                        &address,
                        "test",
                        &security,
                        Instant::now() + DEADLINE,
                    );
                    opened.await.expect("each new connection succeeds at once");
                }
                assert!(!first.is_broken());
            });
        });
    }

    #[test]
    fn a_server_is_verified_as_java_and_openssl_do_it() {
        let Some(site) = with_own_certificate() else { return };
        let by_name = format!("topic list --bootstrap localhost:{}", site.server.addresses().kafka.port());
        site.dir.write("unchecked.conf", site.read("own.conf") + "ssl.endpoint.identification.algorithm=\n");
        site.dir.write("pinned.conf", site.read("own.conf") + "ssl.ca.location=self.crt\n");
        site.dir.run("user create other", 0, &["--ca FILE"]);

        replace_certificate(&site, "unnamed");
        site.run_as("own.conf", &by_name, 0, "orders");
        site.run_as("own.conf", "topic list", 1, "connect by a name in the server's certificate");
        site.run_as("unchecked.conf", "topic list", 0, "orders");
        site.run_as("pinned.conf", &by_name, 1, "ssl.truststore.location");

        replace_certificate(&site, "self");
        site.run_as("pinned.conf", &by_name, 0, "orders");
        site.run_as("unchecked.conf", &by_name, 1, "ssl.truststore.location");

        // A user's certificate does not pass as a server's, whatever the user is called.
        site.dir.ok("user create localhost --certificate --for kcat");
        site.dir.write("user.crt", site.read("localhost.crt.pem"));
        site.dir.write("user.pem", site.read("localhost.key.pem") + &site.read("user.crt"));
        replace_certificate(&site, "user");
        site.run_as("app.conf", &by_name, 1, "invalid peer certificate");
    }

    #[test]
    fn openssl_finds_its_name_in_the_certificate() {
        if !have("openssl") {
            return;
        }
        let site = Fixture::start(Scratch::new(), "");
        for flags in [
            "-noservername -verify_ip 127.0.0.1",
            "-noservername -verify_hostname localhost -tls1_2",
            "-servername kafka.example -verify_hostname kafka.example",
        ] {
            let (verified, output) = s_client(
                &site,
                &format!("-CAfile loggos-data/ca.pem -verify_return_error -x509_strict {flags}"),
            );
            assert!(verified, "{flags}: {output}");
        }
        assert!(!s_client(&site, "-tls1_1 -cipher DEFAULT@SECLEVEL=0").0);
        site.server.logs(&["127.0.0.1", "TLS 1.2"]);
    }
}
