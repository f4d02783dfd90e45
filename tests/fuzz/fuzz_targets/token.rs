//! No token passes without the issuer's signature. Any header and claims that it has signed are judged
//! without harm.
#![no_main]

use std::sync::LazyLock;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use libfuzzer_sys::fuzz_target;
use loggos_trust::jwt::{KeySet, Validator};
use serde_json::json;

const NOW: i64 = 1000;
static SIGNER: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap());
static KEYS: LazyLock<KeySet> = LazyLock::new(|| {
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": "k", "x": BASE64.encode(SIGNER.public_key()) });
    KeySet::from_json(&json!({ "keys": [key] })).unwrap()
});

fuzz_target!(|data: &[u8]| {
    let validator = Validator {
        issuer: "i".into(),
        audiences: vec!["kafka".into()],
        subject_claim: "sub".into(),
        clock_skew: 30,
    };
    let validate = |token: &str| validator.validate(token, &KEYS, NOW);
    let encoded =
        data.split(|byte| *byte == b'\n').map(|part| BASE64.encode(part)).collect::<Vec<_>>().join(".");
    assert!(validate(&String::from_utf8_lossy(data)).is_err());
    assert!(validate(&encoded).is_err());
    if let Ok(claims) = validate(&format!("{encoded}.{}", BASE64.encode(SIGNER.sign(encoded.as_bytes())))) {
        assert!(claims.expires > NOW - validator.clock_skew && !claims.subject.is_empty());
    }
});
