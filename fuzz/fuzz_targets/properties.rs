//! Any file is read as a client config without harm.
#![no_main]

use libfuzzer_sys::fuzz_target;
use loggos_trust::client::properties::Properties;
use loggos_trust::jaas;

fuzz_target!(|data: &[u8]| {
    if let Ok(properties) = Properties::parse(data) {
        properties.keys().for_each(|key| drop(properties.get(key).map(jaas::parse)));
    }
});
