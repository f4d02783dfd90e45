//! Any file is read as a keystore without harm.
#![no_main]

use std::time::SystemTime;

use libfuzzer_sys::fuzz_target;
use loggos_trust::keystore::{KeyPair, Unlock, decode};

fuzz_target!(|data: &[u8]| {
    // Without the store's password, a JKS file's integrity check doesn't stop mutations.
    let unlock = Unlock { store_password: None, key_password: Some("key-pw"), with_keys: true };
    let _ = decode(data, unlock).map(|contents| KeyPair::select(&contents, SystemTime::now()));
});
