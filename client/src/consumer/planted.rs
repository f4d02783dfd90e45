//! Deliberate bugs, which the simulation must find. Outside of tests every check is false at compile time.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    AddedPartitionStartsAtItsEnd,
    DeliveryContinuesAfterCorruption,
    FetchOmitsLastEpoch,
    PausedRecordsFillTheQueue,
    RevocationIgnoresProcessing,
    LeaseNeverEnds,
    FetchOmitsTopicId,
}

#[cfg(test)]
thread_local! {
    pub static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    #[cfg(test)]
    pub fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub const fn is_planted(self) -> bool {
        false
    }
}
