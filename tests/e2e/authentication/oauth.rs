//! OAUTHBEARER against an issuer on loopback.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use loggos_trust::sasl::bearer;
use serde_json::json;
use tempfile::TempDir;

use super::fixture::*;
use crate::support::process::{Server, eventually, have};

/// Serves the files of a directory, and signs tokens with the key in it.
struct Issuer {
    url: String,
    files: TempDir,
}

impl Issuer {
    fn start() -> Self {
        let (socket, files) =
            (TcpListener::bind("127.0.0.1:0").expect("a port"), TempDir::new().expect("a directory"));
        let (url, directory) =
            (format!("http://{}/", socket.local_addr().expect("bound")), files.path().to_owned());
        let discovery = json!({"jwks_uri": format!("{url}keys")}).to_string();
        std::thread::spawn(move || {
            for mut stream in socket.incoming().flatten() {
                let head: String = BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty())
                    .collect();
                let body = match head.starts_with("GET /.well-known/openid-configuration ") {
                    true => discovery.clone(),
                    false => std::fs::read_to_string(directory.join("keys")).unwrap_or_default(),
                };
                let _ = write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            }
        });
        Self { url, files }
    }

    fn encoded(&self, script: &str) -> String {
        shell(self.files.path(), &format!("{script} | basenc --base64url -w0 | tr -d ="))
    }

    /// Replaces its key. As Azure's, the published key names no algorithm.
    fn rotate(&self) {
        let modulus = self.encoded(
            "openssl genrsa 2048 | tee key | openssl rsa -noout -modulus | cut -d= -f2 | basenc -d --base16",
        );
        let keys = json!({"keys": [{"kty": "RSA", "kid": "k", "e": "AQAB", "n": modulus}]});
        std::fs::write(self.files.path().join("keys"), keys.to_string()).expect("written");
    }

    fn token(&self, audience: &str, seconds: u64) -> String {
        let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
        let claims =
            json!({"iss": self.url, "aud": audience, "sub": "ann", "iat": now, "exp": now + seconds});
        let signed = [json!({"alg": "RS256", "kid": "k"}), claims]
            .map(|part| BASE64.encode(part.to_string()))
            .join(".");
        format!("{signed}.{}", self.encoded(&format!("printf {signed} | openssl dgst -sha256 -sign key")))
    }
}

#[test]
fn tokens_follow_the_issuer_through_an_outage_and_a_rotation() {
    if !have("openssl") || !have("curl") {
        return;
    }
    let issuer = Issuer::start();
    let expected = format!("sasl.oauthbearer.expected.issuer={}", issuer.url);
    let refresh = "listener.name.sasl_plaintext.sasl.oauthbearer.jwks.endpoint.refresh.ms=500";
    let server =
        Server::start(&set(&[WITH_SASL, &expected, "sasl.oauthbearer.expected.audience=kafka", refresh]));
    let log_in = |token: &str| {
        let mut client = connect(&server, "SASL_PLAINTEXT");
        assert_eq!(handshake(&mut client, "OAUTHBEARER", 1), 0);
        let is_rejected =
            authenticate(&mut client, bearer::message(token, &[])).auth_bytes == bearer::INVALID_TOKEN;
        assert!(!is_rejected || authenticate(&mut client, bearer::ACKNOWLEDGE).error_code == 58);
        (!is_rejected).then_some(client)
    };
    let failures = || server.said().matches("can't fetch the OAuth issuer's keys").count();
    eventually("it has started without keys", || failures() > 0);
    issuer.rotate();
    let first = issuer.token("kafka", 600);
    assert!(is_served(&mut log_in(&first).expect("an unknown key is fetched")));
    assert!(log_in(&issuer.token("shop", 600)).is_none());
    server.logs(&["has the audience \"shop\"", "kafka"]);
    let status =
        |token: &str| super::http::status(&server, "https", &format!("/metrics --oauth2-bearer {token}"));
    assert_eq!([status(&first), status("x.y.z")], ["200", "401"]);

    let before = failures();
    shell(issuer.files.path(), "rm keys");
    eventually("the issuer is away", || failures() > before);
    let mut brief = log_in(&issuer.token("kafka", 1)).expect("the known key stays");
    eventually("the session ends with its token", || !is_served(&mut brief));

    issuer.rotate();
    eventually("the old key is dropped", || log_in(&first).is_none());
    assert!(log_in(&issuer.token("kafka", 600)).is_some());
}
