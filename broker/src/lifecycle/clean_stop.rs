//! Records the clean stop of a lone server (the cluster's only broker, with an embedded coordinator), so that
//! the next start keeps the leader epochs and needs no elections (decision 0005).
//!
//! A leader needs a new epoch if it may have lost offsets that it had assigned. A [`CleanStop`] is written
//! only once every assigned offset is flushed, and is valid only until the broker's id is registered again.

use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use serde::{Deserialize, Serialize};

use crate::log::LogDir;
use crate::metadata::ClusterView;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleanStop {
    /// The broker epoch of the last registration.
    pub broker_epoch: BrokerEpoch,
    /// The broker may keep leading, without an election, each partition whose state (leader and ISR) was
    /// written since this broker epoch began. An older state still needs an election, since the broker may
    /// have stopped before the controller replaced that state.
    pub leads_since: BrokerEpoch,
}

impl CleanStop {
    /// Builds the record of a clean stop for the broker `me`, whose last registration has the epoch
    /// `broker_epoch`.
    pub fn of(view: &ClusterView, me: BrokerId, broker_epoch: BrokerEpoch) -> Self {
        Self { broker_epoch, leads_since: view.leads_since(me, broker_epoch) }
    }

    /// The broker epoch whose partition leaderships the next registration may keep without elections,
    /// provided that no replica has lost records. `None` if the broker id has been used since this stop.
    ///
    /// `last_registration` is the id (zxid) of the last transaction that changed the registry's record of the
    /// broker's runs. That id differs from `broker_epoch` after any later start, on whichever directory or
    /// version, and in a rebuilt registry.
    pub fn continued_epoch(self, last_registration: BrokerEpoch) -> Option<BrokerEpoch> {
        (self.broker_epoch == last_registration).then_some(self.leads_since)
    }
}

/// Whether a closed directory has flushed every offset that its logs have assigned.
pub fn is_flushed(dir: &LogDir) -> bool {
    dir.failure().is_none()
        && dir.logs().iter().all(|log| log.failure().is_none() && log.flushed_end() >= log.log_end())
}
