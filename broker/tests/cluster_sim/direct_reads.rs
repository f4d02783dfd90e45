//! A direct read waits for its fetch while the log is truncated, compacted, repaired or evicted. What the
//! fetch takes from it must be what the log has by then.

use loggos_broker::log::{DirectRead, Log};
use loggos_protocol::ids::{BrokerId, Offset};
use rand::RngExt;

use crate::world::World;

impl World {
    /// Fetches the replica's last direct read, and begins the next.
    pub fn read_directly(&mut self, broker: BrokerId, log: &Log) {
        let (id, slice_at) = (log.id().partition, |from| log.read(from, log.log_end(), (600, true)).ok()?);
        if let Some((from, prefetched)) = self.process(broker).direct_reads.remove(&id)
            && let Some(mut slice) = slice_at(from)
        {
            slice.adopt(prefetched);
            if let Some(bytes) = slice.prefetched() {
                assert_eq!(bytes, slice.read().unwrap(), "broker {broker} serves a stale read of {from}");
                self.count("read directly");
            } else {
                self.count("direct read discarded");
            }
        }
        let from = Offset::new(self.rng.random_range(log.log_start().raw()..=log.log_end().raw()));
        let prefetched = slice_at(from).and_then(|slice| DirectRead::of(&slice)?.run());
        self.process(broker).direct_reads.extend(prefetched.map(|prefetched| (id, (from, prefetched))));
    }
}
