//! Keys and stores as OpenSSL and keytool write them.

use std::time::SystemTime;

use loggos_harness::have;
use loggos_trust::keystore::{KeyPair, KeyStore, StoreError, TrustStore};

use super::fixture::stores;
use crate::support::scratch::Scratch;

/// The passwords of the store and of the key.
const RIGHT: [&str; 2] = ["store-pw", "key-pw"];

fn load(dir: &Scratch, file: &str, [store, key]: [&str; 2]) -> Result<KeyPair, StoreError> {
    let store = KeyStore::from_config(&|name| match name {
        "ssl.keystore.location" => Some(dir.path(file).display().to_string()),
        "ssl.keystore.password" => Some(store.to_owned()),
        "ssl.key.password" => Some(key.to_owned()),
        _ => None,
    });
    store?.expect("configured").load(SystemTime::now())
}

#[test]
fn every_form_of_store_is_read_or_rejected_with_its_remedy() {
    let Some(dir) = have("keytool").then(|| stores(&["--java"])).flatten() else { return };
    keystores_read_alike(&dir);
    truststores_read_alike(&dir);
    faults_are_named(&dir);
}

fn keystores_read_alike(dir: &Scratch) {
    let pem = std::fs::read_to_string(dir.path("app.pem")).expect("made");
    let windows = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    dir.write("utf16.pem", windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    dir.write("one-line.pem", pem.replace('\n', " "));
    dir.write("escaped.pem", pem.replace('\n', r"\n"));
    let expected = load(dir, "app.pem", ["", ""]).expect("plain PEM");
    assert_eq!(expected.certified.cert.len(), 2, "the leaf and its issuer");
    let files = "reversed.pem aes.pem des3.pem pbe.pem utf16.pem one-line.pem escaped.pem \
                 app.p12 legacy.p12 unencrypted.p12 app.base64 app.jks";
    for file in files.split(' ') {
        assert_eq!(load(dir, file, RIGHT).expect(file).certified.cert, expected.certified.cert, "{file}");
    }
    assert_eq!(load(dir, "rsa.pem", RIGHT).expect("PKCS#1").subject, "CN=app");
}

fn truststores_read_alike(dir: &Scratch) {
    let expected = std::fs::read(dir.path("ca.der")).expect("made");
    for (file, password) in [
        ("ca.crt", "unneeded"),
        ("ca.der", ""),
        ("ca.p12", "store-pw"),
        ("ca.keytool.p12", "store-pw"),
        ("ca.jks", "störe-pw"),
        ("ca.jks", ""),
    ] {
        let store = TrustStore::from_config(&|name| match name {
            "ssl.truststore.location" => Some(dir.path(file).display().to_string()),
            "ssl.truststore.password" => Some(password.to_owned()),
            _ => None,
        });
        let certificates = store.expect(file).expect("configured").certificates().expect(file);
        assert_eq!(certificates, [expected.clone().into()], "{file}");
    }
}

fn faults_are_named(dir: &Scratch) {
    for kind in ["pem", "p12", "jks"] {
        dir.write(
            &format!("short.{kind}"),
            &std::fs::read(dir.path(&format!("app.{kind}"))).expect("made")[..500],
        );
    }
    dir.write("empty", "");
    for (file, passwords, expected) in [
        ("app.p12", ["", ""], "set ssl.keystore.password"),
        ("app.p12", ["other", ""], "ssl.keystore.password is wrong"),
        ("app.jks", ["other", "key-pw"], "ssl.keystore.password is wrong"),
        ("app.jks", ["store-pw", ""], "set ssl.key.password"),
        ("aes.pem", ["", ""], "set ssl.key.password"),
        ("aes.pem", ["", "other"], "ssl.key.password is wrong"),
        ("obsolete.pem", RIGHT, "openssl pkcs8 -topk8"),
        ("mismatched.pem", RIGHT, "does not belong to the certificate"),
        ("expired.pem", RIGHT, "CN=app expired on"),
        ("app.key", RIGHT, "no certificate"),
        ("ca.p12", RIGHT, "is it a truststore"),
        ("short.pem", RIGHT, "no END line"),
        ("short.p12", RIGHT, "can't be read as PKCS12"),
        ("short.jks", RIGHT, "truncated"),
        ("empty", RIGHT, "it is empty"),
    ] {
        let error = load(dir, file, passwords).expect_err(file).to_string();
        assert!(error.contains(file) && error.contains(expected), "{error}");
    }
}
