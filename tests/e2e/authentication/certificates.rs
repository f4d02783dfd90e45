//! Listeners' own certificates, client certificates, and their principals.

use std::path::Path;

use loggos_client::Security;
use loggos_trust::keystore::TrustStore;
use rustix::process::Signal;
use tempfile::TempDir;

use super::fixture::*;
use super::listeners::replicate;
use crate::support::process::{STEADY, Server, eventually, have, http_get};
use crate::support::wire::{Client, set_password};

const NEW: &str = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -utf8 -days 5";

/// A directory with an authority in `ca.crt`, and for each name a key and certificate in `NAME.pem`.
fn authority(names: &[&str]) -> TempDir {
    let directory = TempDir::new().expect("a directory");
    let leaf =
        "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    shell(directory.path(), &format!("{NEW} -subj /CN=ca -keyout ca.key -out ca.crt"));
    for name in names {
        shell(directory.path(), &format!("{NEW} {leaf} -subj /O=Shop/CN={name} -keyout - > {name}.pem"));
    }
    directory
}

fn stores(directory: &Path, keystore: &str) -> [(&'static str, String); 2] {
    [("ssl.truststore.location", "ca.crt"), ("ssl.keystore.location", keystore)]
        .map(|(key, file)| (key, directory.join(file).display().to_string()))
}

fn tls(settings: &[(&str, String)]) -> Security {
    let pairs =
        settings.iter().map(|(key, value)| (*key, value.as_str())).chain([("security.protocol", "SSL")]);
    Security::from_properties(&pairs.collect::<Vec<_>>()).expect("valid settings")
}

#[test]
fn a_keystore_is_replaced_while_connections_live_and_a_broken_one_is_not_taken() {
    if !have("openssl") {
        return;
    }
    let files = authority(&["old", "new"]);
    let (directory, run) = (files.path(), |script: &str| shell(files.path(), script));
    run("ln -s old.pem current.pem");
    let server =
        Server::start(&set(&[&format!("ssl.keystore.location={}/current.pem", directory.display())]));
    server.logs(&["certificate expires in", "CN=old"]);
    assert!(http_get(server.addresses().http, "/metrics").1.contains("loggos_certificate_expires_seconds{"));
    let open =
        Secured::open(server.addresses().kafka, &tls(&stores(directory, "")[..1])).expect("a connection");
    let shown = |version| {
        run(&format!("openssl s_client -connect {} -nameopt RFC2253 {version}", server.bootstrap()))
    };
    for (file, logged, subject) in
        [("ca.crt", "keeping the old ones", "CN=old"), ("new.pem", "reloaded", "CN=new")]
    {
        run(&format!("ln -sf {file} current.pem"));
        server.signal(Signal::HUP);
        server.logs(&[logged, "PLAINTEXT"]);
        assert!(shown("-tls1_2").contains(subject) && shown("-tls1_3").contains(subject));
        assert!(open.is_administrator());
    }
    assert!(!shown("-tls1_1 -cipher DEFAULT@SECLEVEL=0").contains("CN="));
    server.logs(&["no TLS version"]);
}

#[test]
fn a_foreign_certificate_names_its_user_by_the_mapping_rules() {
    if !have("openssl") {
        return;
    }
    let (files, other) = (authority(&["server", "Ann", "Bob", "42"]), authority(&["Ann"]));
    let [trusted, own] =
        stores(files.path(), "server.pem").map(|(key, file)| format!("listener.name.ssl.{key}={file}"));
    let rules = "ssl.principal.mapping.rules=RULE:^CN=([A-Za-z]+),O=Shop$/$1/L";
    let configs = [
        "listeners=SSL://127.0.0.1:0",
        "ssl.client.auth=required",
        "super.users=User:ann",
        rules,
        &trusted,
        &own,
    ];
    let server = Server::start(&[&["--secure"], &set(&configs)[..]].concat());
    let open = |stores: &[_]| {
        Secured::open(server.addresses().kafka, &tls(stores)).map(|client| client.is_administrator()).ok()
    };
    let untrusted = other.path().join("Ann.pem").display().to_string();
    let outcomes = ["Ann.pem", "Bob.pem", "42.pem", &untrusted].map(|file| open(&stores(files.path(), file)));
    assert_eq!(outcomes, [Some(true), Some(false), None, None]);
    assert_eq!(open(&stores(files.path(), "")[..1]), None);
    server.logs(&["no rule names a user for 'CN=42,O=Shop'"]);
    assert!(Secured::as_server(&server).is_administrator());
}

#[test]
fn brokers_without_a_secret_replicate_over_their_own_certificates() {
    if !have("openssl") {
        return;
    }
    let files = authority(&["server"]);
    let [trusted, own] = stores(files.path(), "server.pem").map(|(key, file)| format!("{key}={file}"));
    let listeners = "listeners=PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0";
    let options =
        set(&[listeners, "inter.broker.listener.name=SSL", "ssl.client.auth=required", &trusted, &own]);
    let ensemble = Server::start(&[&["--broker-id", "9"], &STEADY[..]].concat());
    let coordinator = format!("{}/other", ensemble.addresses().coordinator.expect("a combined server"));
    let brokers = ["1", "2"].map(|id| {
        Server::start(&[&["--broker-id", id, "--coordinator", &coordinator], &options[..]].concat())
    });
    assert!(!Path::new(&brokers[0].secret_file()).exists());
    replicate(&mut Client::connect(&brokers[0]));
}

#[test]
fn deleting_a_user_revokes_its_certificates_but_not_later_ones() {
    let server = Server::secured(&["--set", "super.users=User:ann"]);
    let admin = Secured::as_server(&server);
    let create = || {
        admin.call(&set_password("ann", "secret")).expect("an answer");
        let issued = server.credentials().authority().issue_client("ann").expect("a certificate");
        tls(&[
            ("ssl.truststore.location", server.ca_file().display().to_string()),
            ("ssl.keystore.certificate.chain", issued.chain_pem.clone()),
            ("ssl.keystore.key", issued.key_pem.as_str().to_owned()),
        ])
    };
    let (first, open) = (create(), |security: &Security| Secured::open(server.addresses().kafka, security));
    let client = open(&first).expect("accepted");
    assert!(client.is_administrator());
    assert_eq!(admin.call(&delete_user("ann")).expect("an answer").results[0].error_code, 0);
    assert!(open(&create()).expect("accepted").is_administrator());
    eventually("the connection ends", || !client.is_administrator());
    assert!(open(&first).is_err());
}

/// The expected names are those of `X500Principal.getName()` in Java 17.
#[test]
fn subjects_are_written_as_java_writes_them() {
    if !have("openssl") {
        return;
    }
    for (subject, name) in [
        (
            "/C=DE/ST=Bayern/L=München/O=Shop, Inc./OU=Data+CN=app 1",
            r"OU=Data+CN=app 1,O=Shop\, Inc.,L=München,ST=Bayern,C=DE",
        ),
        (
            "/DC=org/UID=u/street=s/CN=a/emailAddress=a@b.c/serialNumber=7/SN=x",
            "2.5.4.4=#0c0178,2.5.4.5=#130137,1.2.840.113549.1.9.1=#16056140622e63,CN=a,STREET=s,UID=u,DC=org",
        ),
        (r#"/O=  a b /CN=#a=b\+c<d>;"e#\\"#, r#"CN=\#a\=b\+c\<d\>\;\"e\#\\,O=\ \ a b\ "#),
    ] {
        let pem = shell(Path::new("."), &format!("{NEW} -keyout /dev/null -subj '{subject}' 2>/dev/null"));
        let store =
            TrustStore::from_config(&|key| (key == "ssl.ca.pem").then(|| pem.clone())).unwrap().unwrap();
        assert_eq!(loggos_trust::principal::subject(&store.certificates().unwrap()[0]).unwrap(), name);
    }
}
