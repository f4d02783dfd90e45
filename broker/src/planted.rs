//! Deliberate bugs in the code that ships. A simulation that misses one proves little, so `tests/server-sim/`
//! must find each. A build without debug assertions has none of them.

use std::sync::LazyLock;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Bug {
    /// A batch above a consumer's limit is never served.
    WithholdsLargeBatches,
    /// A producer's batch overtakes one that was refused.
    IgnoresRefusedBatches,
    /// A leader counts records that it has only sent to a follower.
    CountsSentRecords,
    /// A broker stays in the ISRs although its directory was replaced.
    TrustsAnyDirectory,
}

impl Bug {
    /// Whether `LOGGOS_PLANTED_BUG` names this bug.
    #[inline]
    pub fn is_planted(self) -> bool {
        static NAME: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("LOGGOS_PLANTED_BUG").ok());
        cfg!(debug_assertions) && NAME.as_ref().is_some_and(|name| *name == format!("{self:?}"))
    }
}
