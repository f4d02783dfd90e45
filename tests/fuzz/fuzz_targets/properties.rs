//! Any file is read as a client's or a server's config without harm.
#![no_main]

use libfuzzer_sys::fuzz_target;
use loggos_trust::client::properties::{Properties, java_entries};
use loggos_trust::jaas;

fuzz_target!(|data: &[u8]| {
    drop(java_entries(data));
    if let Ok(properties) = Properties::parse(data) {
        properties.keys().for_each(|key| drop(properties.get(key).map(jaas::parse)));
    }
});
