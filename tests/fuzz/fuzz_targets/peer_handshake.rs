//! Any first frame on a peer port, and any response to one, is decoded without harm.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| loggos_coordinator::fuzz_peer_handshake(Bytes::copy_from_slice(data)));
