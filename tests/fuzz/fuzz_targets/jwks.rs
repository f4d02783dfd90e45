//! Any document is read as an issuer's keys without harm, and none of them accepts a made-up signature.
#![no_main]

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use libfuzzer_sys::fuzz_target;
use loggos_trust::jwt::{KeySet, Validator};

fuzz_target!(|data: &[u8]| {
    let Some(keys) = serde_json::from_slice(data).ok().and_then(|document| KeySet::from_json(&document))
    else {
        return;
    };
    let validator =
        Validator { issuer: "i".into(), audiences: Vec::new(), subject_claim: "sub".into(), clock_skew: 30 };
    let claims = BASE64.encode(r#"{"iss":"i","sub":"u","iat":900,"exp":1100}"#);
    for (algorithm, bytes) in [("RS256", 256), ("ES256", 64), ("ES384", 96), ("ES512", 132), ("EdDSA", 64)] {
        let header = BASE64.encode(format!(r#"{{"alg":"{algorithm}"}}"#));
        let token = format!("{header}.{claims}.{}", BASE64.encode(vec![1; bytes]));
        assert!(validator.validate(&token, &keys, 1000).is_err());
    }
});
