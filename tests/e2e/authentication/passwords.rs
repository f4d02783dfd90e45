//! SCRAM and PLAIN against the users in the registry.

use loggos_harness::wire::{Client, set_password, text};
use loggos_harness::{Server, eventually, have};
use loggos_protocol::kafka::messages::*;
use loggos_trust::sasl::plain;
use loggos_trust::sasl::scram::{self, Hash};

use super::fixture::*;

fn log_in(client: &mut Client, mechanism: &str, user: &str, password: &str) -> SaslAuthenticateResponse {
    assert_eq!(handshake(client, mechanism, 1), 0);
    if mechanism == "PLAIN" {
        return authenticate(client, plain::message(user, password));
    }
    let mut scram = scram::Client::new(Hash::Sha256, user, password, "nonce");
    let challenge = authenticate(client, scram.first()).auth_bytes;
    authenticate(client, scram.prove(&challenge).expect("every user gets a challenge"))
}

#[test]
fn a_password_works_at_once_on_another_broker_and_its_connections_end_with_it() {
    let (first, second) = Server::pair(&set(&["connection.failed.authentication.delay.ms=0"]));
    let (mut admin, user) = (Client::connect(&first), "a/ü=n,n *");
    for (round, mechanism) in ["SCRAM-SHA-256", "PLAIN"].repeat(2).into_iter().enumerate() {
        let (mut client, password) = (Client::connect(&second), format!("pässword {round}"));
        admin.call(0, &set_password(user, &password));
        assert_eq!(log_in(&mut client, mechanism, user, &password).error_code, 0);
        assert!(is_served(&mut client));
        admin.call(0, &if round < 2 { set_password(user, "changed") } else { delete_user(user) });
        eventually("the connection ends", || !is_served(&mut client));
        let [stale, unknown] =
            [user, "nobody"].map(|user| log_in(&mut Client::connect(&second), mechanism, user, &password));
        assert_eq!((stale.error_code, stale), (58, unknown));
    }
    second.logs(&["the password is wrong", user]);
    assert!(!second.log().contains("pässword"));
}

mod system_tests {
    use super::*;

    #[test]
    fn a_session_ends_unless_it_is_renewed_in_either_version_of_the_handshake() {
        let users = r#"listener.name.sasl_plaintext.plain.sasl.jaas.config=PlainLoginModule required user_ann="s3;cret";"#;
        let server = first_broker(&set(&[WITH_SASL, users, "connections.max.reauth.ms=2000"]));
        let [mut renewing, mut old] = [(); 2].map(|()| connect(&server, "SASL_PLAINTEXT"));
        assert!(!is_served(&mut renewing));
        assert!((1..=2000).contains(&log_in(&mut renewing, "PLAIN", "ann", "s3;cret").session_lifetime_ms));
        assert_eq!(handshake(&mut old, "PLAIN", 0), 0);
        assert_eq!(old.call_raw(&plain::message("ann", "s3;cret")).expect("accepted"), b"");
        eventually("the session ends", || !is_served(&mut old));
        server.logs(&["session has expired", "KIP-368"]);
        assert_eq!(log_in(&mut renewing, "PLAIN", "ann", "s3;cret").error_code, 0);
        assert!(is_served(&mut renewing));

        let broker = describe_configs_request::DescribeConfigsResource::default()
            .with_resource_type(4)
            .with_resource_name(text("1"));
        let request =
            DescribeConfigsRequest::default().with_include_synonyms(true).with_resources(vec![broker]);
        let described = format!("{:?}", Client::connect(&server).call(4, &request));
        assert!(described.contains("plain.sasl.jaas.config") && !described.contains("s3;cret"));
    }
}

#[test]
fn users_in_comments_do_not_log_in() {
    let users =
        "sasl.jaas.config=a.B required\n //user_a=\"x\" user_b=\"x\";\n /* user_c=\"x\" */ user_app=\"x\";";
    let server = first_broker(&set(&[WITH_SASL, users]));
    let code = |user| log_in(&mut connect(&server, "SASL_PLAINTEXT"), "PLAIN", user, "x").error_code;
    assert_eq!(["app", "a", "b", "c"].map(code), [0, 58, 58, 58]);
}

#[test]
fn an_invalid_change_of_a_user_changes_nothing() {
    let server = Server::start(&set(&[]));
    let mut admin = Client::connect(&server);
    let mut code = |spoil: fn(&mut AlterUserScramCredentialsRequest)| {
        let mut request = set_password("ann", "secret");
        spoil(&mut request);
        admin.call(0, &request).results[0].error_code
    };
    assert_eq!(code(|request| request.upsertions[1].iterations = 4095), 93);
    assert_eq!(code(|request| request.upsertions[1].salted_password.clear()), 93);
    assert_eq!(code(|request| request.upsertions[1].mechanism = 3), 33);
    assert_eq!(code(|request| request.deletions = delete_user("ann").deletions), 92);
    assert_eq!(code(|request| *request = delete_user("ann")), 91);
    assert_eq!(admin.call(0, &DescribeUserScramCredentialsRequest::default()).results, []);
}

mod with_peers {
    use super::*;

    #[test]
    fn kcat_moves_records_over_tls_and_each_mistake_is_explained() {
        if !have("kcat") {
            return;
        }
        let server = Server::secured(&["--set", "super.users=User:bob;User:ann"]);
        Secured::as_server(&server).call(&set_password("ann", "secret")).expect("a response");
        let kcat = |rest: &str| {
            let login = "-X ssl.ca.location=ca.pem -X sasl.username=ann -X sasl.password=secret -X security.protocol=SASL_SSL";
            shell(
                server.data_dir(),
                &format!("timeout 60 kcat -b {} -t t {login} -X sasl.mechanism={rest}", server.bootstrap()),
            )
        };
        shell(server.data_dir(), "seq 450000 | base64 -w 1000 > sent");
        kcat("SCRAM-SHA-512 -P -l sent");
        assert_eq!(kcat("PLAIN -C -e -q | cmp - sent"), "");
        for (mistake, printed, logged) in [
            ("sasl.password=wrong", "Invalid username or password", "the password is wrong"),
            ("security.protocol=PLAINTEXT", "SASL Authentication failed", "speaks without TLS"),
            ("security.protocol=SSL", "authorization failed", "has not logged in"),
            ("ssl.ca.location=broker", "certificate verify failed", "ca.pem"),
        ] {
            eventually(printed, || {
                kcat(&format!("SCRAM-SHA-256 -L -m 1 -d broker -X {mistake}")).contains(printed)
            });
            server.logs(&["refused a client", logged]);
        }
    }
}
