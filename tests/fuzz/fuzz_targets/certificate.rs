//! Any client certificate is named and mapped without harm, and none passes as issued by the cluster.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use loggos_trust::principal::{self, MappingRules};
use loggos_trust::{ClusterSecret, Credentials};

static RULES: LazyLock<MappingRules> =
    LazyLock::new(|| "RULE:^CN=([^,]*)(,.*)?$/$1/L,DEFAULT".parse().unwrap());
static SERVER: LazyLock<Credentials> =
    LazyLock::new(|| Credentials::new(ClusterSecret::generate(), &[]).unwrap());

fuzz_target!(|data: &[u8]| {
    let _ = principal::subject(data).map(|subject| RULES.apply(&subject));
    assert!(SERVER.authority().identify(&[data.into()]).is_none());
});
