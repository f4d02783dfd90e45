//! Any SASL message is parsed without harm, and no exchange succeeds without the password.
#![no_main]

use libfuzzer_sys::fuzz_target;
use loggos_trust::sasl::scram::{ClientFirst, Credential, Hash};
use loggos_trust::sasl::{bearer, digest_md5, plain};

fuzz_target!(|data: &[u8]| {
    let _ = plain::parse(data);
    let _ = bearer::parse(data);
    assert!(digest_md5::Response::parse(data).and_then(|response| response.verify("s", &[7; 16])).is_none());
    let mut messages = data.split(|byte| *byte == b'\n');
    if let Some(Ok(first)) = messages.next().map(ClientFirst::parse) {
        let credential = Credential::from_salted(Hash::Sha256, &[7; 32], b"salt", 4096);
        let server = first.challenge(Hash::Sha256, credential, "s");
        assert!(messages.all(|proof| server.verify(proof).is_err()));
    }
});
