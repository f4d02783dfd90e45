//! Any records are replayed as Kafka's metadata, offsets and transactions without harm.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| loggos_import::kafka::fuzz(data));
