//! Records a lone server's clean stop, so that the next start keeps the leader epochs and needs no elections
//! (decision 0005).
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
    /// The broker may lead under the partition states that were written since this broker epoch. Older states
    /// still need an election, since the broker may have stopped before they were replaced.
    pub leads_since: BrokerEpoch,
}

impl CleanStop {
    /// The stop of the broker `me`, which was last registered in `broker_epoch`.
    pub fn of(view: &ClusterView, me: BrokerId, broker_epoch: BrokerEpoch) -> Self {
        Self { broker_epoch, leads_since: view.leads_since(me, broker_epoch) }
    }

    /// The broker epoch that the next registration may continue, if each replica is complete too.
    ///
    /// `last_registration` is the registry transaction that last changed the broker id's incarnation. That
    /// transaction differs after any later start, on whichever directory or version, and in a rebuilt
    /// registry.
    pub fn continued_epoch(self, last_registration: BrokerEpoch) -> Option<BrokerEpoch> {
        (self.broker_epoch == last_registration).then_some(self.leads_since)
    }
}

/// Whether a closed directory has flushed every offset that its logs have assigned.
pub fn is_flushed(dir: &LogDir) -> bool {
    dir.failure().is_none()
        && dir.logs().iter().all(|log| log.failure().is_none() && log.flushed_end() >= log.log_end())
}
