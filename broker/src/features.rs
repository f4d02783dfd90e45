//! The features that a broker names in its registration, so that a cluster of mixed versions can wait until all of its
//! brokers support one (KIP-584).

/// The features of this broker, each with its highest level.
pub(crate) const SUPPORTED: &[(&str, i16)] = &[];
