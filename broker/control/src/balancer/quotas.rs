//! How large a broker's logs were when its disk refused writes although the file system had space, as under a
//! quota. Evening out would otherwise refill that broker after each relief. Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerEpoch, BrokerId};

/// A file system with less than this fraction available explains why writes are refused.
const SCARCE_FRACTION: u64 = 20;

/// What a broker has reported in one round.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub epoch: BrokerEpoch,
    pub disk: loggos_planner::Disk,
    /// Whether writes are refused at this moment.
    pub is_full: bool,
    pub log_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Quota {
    epoch: BrokerEpoch,
    log_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Quotas(BTreeMap<BrokerId, Quota>);

impl Quotas {
    pub fn observe(&mut self, broker: BrokerId, sample: Sample) {
        // A restart, or logs that have grown past a quota, suggest that it was raised.
        let is_outdated = |quota: &Quota| quota.epoch != sample.epoch || quota.log_bytes < sample.log_bytes;
        if self.0.get(&broker).is_some_and(is_outdated) {
            self.0.remove(&broker);
        }

        let is_scarce = sample.disk.available_bytes < sample.disk.total_bytes / SCARCE_FRACTION;
        if sample.is_full && !is_scarce {
            self.0.entry(broker).or_insert(Quota { epoch: sample.epoch, log_bytes: sample.log_bytes });
        }
    }

    /// The bytes of logs that the broker's quota allows, if it seems to have one.
    pub fn of(&self, broker: BrokerId) -> Option<u64> {
        self.0.get(&broker).map(|quota| quota.log_bytes)
    }
}

#[cfg(test)]
mod tests {
    use loggos_planner::Disk;

    use super::*;

    /// The quota after reports of the broker epoch, the available bytes of 1,000, a full disk and the logs.
    fn quota_after(reports: &[(i64, u64, bool, u64)]) -> Option<u64> {
        let broker = BrokerId::new(1);
        let mut quotas = Quotas::default();
        for &(epoch, available_bytes, is_full, log_bytes) in reports {
            let disk = Disk { total_bytes: 1_000, available_bytes };
            quotas.observe(broker, Sample { epoch: BrokerEpoch::new(epoch), disk, is_full, log_bytes });
        }
        quotas.of(broker)
    }

    #[test]
    fn a_quota_outlasts_its_relief_until_it_is_outgrown_or_its_broker_restarts() {
        let refused = (1, 800, true, 200);
        assert_eq!(quota_after(&[refused, (1, 900, true, 100), (1, 900, false, 100)]), Some(200));
        assert_eq!(quota_after(&[refused, (1, 700, false, 300)]), None);
        assert_eq!(quota_after(&[refused, (2, 900, false, 100)]), None);
    }

    #[test]
    fn a_file_system_that_was_full_is_no_quota() {
        assert_eq!(quota_after(&[(1, 0, true, 200), (1, 800, false, 200)]), None);
    }
}
