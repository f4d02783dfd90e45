//! Nothing passes as a sealed secret or record without the key: peers send the first, and an open tree holds
//! the others.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use loggos_trust::{ClusterSecret, ExchangeKey, LegacyExchangeKey, Policy, RegistryUser};

static SECRET: LazyLock<ClusterSecret> = LazyLock::new(ClusterSecret::generate);
static KEY: LazyLock<ExchangeKey> = LazyLock::new(ExchangeKey::generate);
static LEGACY: LazyLock<LegacyExchangeKey> = LazyLock::new(LegacyExchangeKey::generate);

fuzz_target!(|data: &[u8]| {
    let _ = ClusterSecret::parse(data);
    assert!(Policy::open_as(data, &SECRET, &KEY).is_none());
    assert!(RegistryUser::open(data, &SECRET, "/user").is_none());
    assert!(KEY.open(data).is_none());
    let (sender, sealed) = data.split_at(data.len().min(LEGACY.public().len()));
    assert!(LEGACY.open(sender, sealed).is_none());
});
