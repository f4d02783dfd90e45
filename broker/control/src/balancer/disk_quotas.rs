//! Infers disk quotas. If a broker's disk refuses writes although the file system has space, the current size
//! of the broker's logs is taken as its quota. Otherwise the balancer would move replicas off the full
//! broker, see free space there, and move replicas back, over and over. Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerEpoch, BrokerId};

/// If writes are refused while less than 1/N of a file system is available, the disk is simply full. With
/// more space available, a disk quota is assumed.
const SCARCE_FRACTION: u64 = 20;

/// One broker's disk usage, as reported in one round of the balancer.
#[derive(Clone, Copy, Debug)]
pub struct DiskQuotaSample {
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

/// The disk quota of each broker that seems to have one.
#[derive(Clone, Debug, Default)]
pub struct InferredDiskQuotas(BTreeMap<BrokerId, Quota>);

impl InferredDiskQuotas {
    pub fn observe(&mut self, broker: BrokerId, sample: DiskQuotaSample) {
        // Forget the inferred quota if the broker has restarted, or if its logs are now larger than the
        // quota. In both cases the operator may have raised the quota.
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

    /// The inferred quota after these reports: (broker epoch, available bytes of 1,000, is full, bytes of
    /// logs).
    fn quota_after(reports: &[(i64, u64, bool, u64)]) -> Option<u64> {
        let broker = BrokerId::new(1);
        let mut quotas = InferredDiskQuotas::default();
        for &(epoch, available_bytes, is_full, log_bytes) in reports {
            let disk = Disk { total_bytes: 1_000, available_bytes };
            quotas.observe(
                broker,
                DiskQuotaSample { epoch: BrokerEpoch::new(epoch), disk, is_full, log_bytes },
            );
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
