//! OAUTHBEARER against an issuer on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use loggos_client::{Sasl, Security};
use loggos_harness::{Server, eventually, have};
use loggos_trust::keystore::KeyStore;
use loggos_trust::sasl::bearer;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::fixture::*;

/// Serves the files of a directory, and signs tokens with the key in it.
struct Issuer {
    url: String,
    files: TempDir,
}

fn respond(mut stream: impl Read + Write, discovery: &str, directory: &Path) {
    let head: String = BufReader::new(&mut stream)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let body = match head.starts_with("GET /.well-known/openid-configuration ") {
        true => discovery.to_owned(),
        false => std::fs::read_to_string(directory.join("keys")).unwrap_or_default(),
    };
    let _ = write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
}

fn tls_session(directory: &Path) -> ServerConnection {
    let file = directory.join("issuer.pem").display().to_string();
    let store = KeyStore::from_config(&|key| (key == "ssl.keystore.location").then(|| file.clone()));
    let pair = store.expect("valid").expect("configured").load(SystemTime::now()).expect("a key");
    let config = ServerConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .expect("the defaults")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified)));
    ServerConnection::new(config.into()).expect("a session")
}

impl Issuer {
    /// With the scheme `https`, it shows the certificate in `issuer.pem`.
    fn start(scheme: &'static str) -> Self {
        let (socket, files) =
            (TcpListener::bind("127.0.0.1:0").expect("a port"), TempDir::new().expect("a directory"));
        let (url, directory) =
            (format!("{scheme}://{}/", socket.local_addr().expect("bound")), files.path().to_owned());
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}keys")}).to_string();
        std::thread::spawn(move || {
            for stream in socket.incoming().flatten() {
                match scheme {
                    "https" => {
                        respond(StreamOwned::new(tls_session(&directory), stream), &discovery, &directory)
                    }
                    _ => respond(stream, &discovery, &directory),
                }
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

    fn token(&self, audience: impl Into<Value>, seconds: u64) -> String {
        let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
        let claims =
            json!({"iss": self.url, "aud": audience.into(), "sub": "ann", "iat": now, "exp": now + seconds});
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
    let issuer = Issuer::start("http");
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
    let failures = || server.log().matches("can't fetch the OAuth issuer's keys").count();
    eventually("it has started without keys", || failures() > 0);
    issuer.rotate();
    let first = issuer.token("kafka", 600);
    assert!(is_served(&mut log_in(&first).expect("an unknown key is fetched")));
    assert!(log_in(&issuer.token("shop", 600)).is_none());
    server.logs(&["has the audience \"shop\"", "kafka"]);
    let status = |token: &str| {
        super::http_with_peers::status(&server, "https", &format!("/metrics --oauth2-bearer {token}"))
    };
    assert_eq!([status(&first), status("x.y.z")], ["200", "401"]);

    let forged = format!("{}.{}", first.rsplit_once('.').expect("a JWT").0, BASE64.encode([1; 256]));
    assert!(log_in(&forged).is_none());

    shell(issuer.files.path(), r#"echo '{"keys": [{"kty": "new"}]}' > keys"#);
    server.logs(&["no usable key", "keeping the known ones"]);
    assert!(log_in(&first).is_some());

    let before = failures();
    shell(issuer.files.path(), "rm keys");
    eventually("the issuer is away", || failures() > before);
    let mut brief = log_in(&issuer.token("kafka", 1)).expect("the known key stays");
    eventually("the session ends with its token", || !is_served(&mut brief));

    issuer.rotate();
    eventually("the old key is dropped", || log_in(&first).is_none());
    assert!(log_in(&issuer.token("kafka", 600)).is_some());
}

#[test]
fn the_issuers_truststore_is_its_own_is_reloaded_and_admits_no_client_certificate() {
    if !have("openssl") || !have("curl") {
        return;
    }
    let issuer = Issuer::start("https");
    let (directory, run) = (issuer.files.path().display(), |script: &str| shell(issuer.files.path(), script));
    // The issuer's certificate is its own authority.
    let new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout -";
    run(&format!(
        "{new} -subj /CN=issuer -addext subjectAltName=IP:127.0.0.1 > issuer.pem
         {new} -subj /CN=ann -CA issuer.pem -addext basicConstraints=CA:FALSE > laptop.pem
         {new} -subj /CN=other > trust.pem"
    ));
    issuer.rotate();

    // The listener's truststore doesn't stand in for the issuer's, and doesn't stop the start either.
    let misplaced: [&str; 2] = [
        &format!("sasl.oauthbearer.expected.issuer={}", issuer.url),
        &format!("ssl.truststore.location={directory}/authority.pem"),
    ];
    run("openssl x509 -in issuer.pem > authority.pem");
    let server = Server::secured(&misplaced.map(|config| ["--set", config]).concat());
    server.logs(&["can't fetch the OAuth issuer's keys", "ssl.truststore.location", "in sasl.jaas.config"]);
    server.logs(&["every client certificate from the authorities in", "authority.pem"]);
    drop(server);

    let configs: [&str; 4] = [
        &format!("sasl.oauthbearer.expected.issuer={}", issuer.url),
        &format!("sasl.jaas.config=a.B required ssl.truststore.location=\"{directory}/trust.pem\";"),
        "sasl.oauthbearer.jwks.endpoint.refresh.ms=500",
        "super.users=User:ann;User:CN=ann",
    ];
    let server = Server::secured(&configs.map(|config| ["--set", config]).concat());
    let authority = server.ca_file().display().to_string();
    let tls = |keystore: &str| {
        let stores = [("ssl.truststore.location", &*authority), ("ssl.keystore.location", keystore)];
        Security::from_properties(&[&stores[..], &[("security.protocol", "SSL")]].concat()).expect("valid")
    };
    let logs_in = |security: Security| {
        Secured::open(server.addresses().kafka, &security).is_ok_and(|client| client.is_administrator())
    };
    let token = issuer.token(Value::Null, 600);
    server.logs(&["can't fetch the OAuth issuer's keys", "in sasl.jaas.config"]);
    assert!(!logs_in(tls("").with_sasl(Sasl::bearer(&token))));

    run("openssl x509 -in issuer.pem > next; mv next trust.pem");
    eventually("a token without an audience logs in", || logs_in(tls("").with_sasl(Sasl::bearer(&token))));
    let request = format!("/metrics --oauth2-bearer {token}");
    eventually("it does so on the HTTP port", || {
        super::http_with_peers::status(&server, "https", &request) == "200"
    });
    assert!(!logs_in(tls("").with_sasl(Sasl::bearer(&issuer.token("shop", 600)))));
    assert!(!logs_in(tls(&format!("{directory}/laptop.pem"))));
}
