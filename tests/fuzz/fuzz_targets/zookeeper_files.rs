//! Any bytes are decoded and replayed as a ZooKeeper snapshot, log and transaction without harm.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| loggos_import::zookeeper::fuzz(data));
