//! One broker's wall clock is wrong and steps, beside the scenario's faults. Only what is due by the true
//! time may expire.

use loggos_broker::clock_skew;
use loggos_broker::metadata::ClusterView;
use loggos_clock::{Reading, Reference};
use loggos_protocol::ids::{BrokerId, Timestamp};
use loggos_registry::clock;
use rand::RngExt;

use crate::invariant::ensure;
use crate::world::{Event, World};

/// `retention.ms` of a topic that is not tiered.
pub const RETENTION_MS: i64 = 2_500;
const HOUR_MS: i64 = 3_600_000;

#[derive(Clone, Copy, Debug)]
pub struct WrongClock {
    pub broker: BrokerId,
    pub ahead_ms: i64,
}

impl World {
    pub fn step_clock(&mut self) {
        let ahead_ms = self.any(&[0, 30_000, 2 * HOUR_MS, 9_000 * HOUR_MS, -30_000, -200 * HOUR_MS]);
        self.wrong_clock.as_mut().unwrap().ahead_ms = ahead_ms;
        self.trace(format_args!("{:?}", self.wrong_clock));
        let delay = self.rng.random_range(50..2_000);
        self.after(delay, Event::ClockStep);
    }

    fn ahead_ms(&self, broker: BrokerId) -> i64 {
        self.wrong_clock
            .filter(|wrong| wrong.broker == broker && !self.is_healing)
            .map_or(0, |wrong| wrong.ahead_ms)
    }

    /// Runs `work` with a broker's clock.
    pub fn on_clock_of(&mut self, broker: BrokerId, work: impl FnOnce(&mut Self)) {
        let reference = match self.running.get(&broker) {
            Some(process) if self.wrong_clock.is_some() => clock_skew::reference_of(&process.agreement),
            _ => Reference::Unchecked,
        };
        let before = clock::VIRTUAL_WALL.replace((self.ahead_ms(broker), reference));
        work(self);
        clock::VIRTUAL_WALL.set(before);
    }

    /// Delivers the other brokers' clocks at once, if a survey is due.
    pub fn survey_clocks(&mut self, broker: BrokerId, view: &ClusterView) {
        let responds = |peer: &&BrokerId| {
            **peer != broker
                && !self.faults.broken_links.contains(&(broker, **peer))
                && self.running.get(peer).is_some_and(|process| process.paused_until <= self.now)
        };
        let response = |peer: &BrokerId| {
            let reading = Reading { wall: self.now + self.ahead_ms(*peer), monotonic: self.now };
            let is_confirmed = self.running[peer].agreement.reference().confirmed(reading).is_some();
            (Timestamp::new(reading.wall), is_confirmed)
        };
        let responses: Vec<_> = view.brokers.keys().filter(responds).map(response).collect();

        let agreement = &mut self.process(broker).agreement;
        if agreement.is_due(clock::reading()) {
            agreement.begin(clock_skew::servers(broker, view), clock::reading());
            for (wall, is_confirmed) in responses {
                clock_skew::record(agreement, wall, is_confirmed);
            }
        }
    }

    /// Runs a retention check, which may move only a leader's log start, and only over old records.
    pub fn check_retention(&mut self, broker: BrokerId) {
        let table = &self.process(broker).table;
        table.expire_producers(table.dir());

        for partition in self.process(broker).partitions() {
            let before = partition.log().log_start();
            if partition.leads() && clock::confirmed().is_none() {
                self.count("expiry suspended");
            }
            partition.retention.expire();
            let (start, history) =
                (partition.log().log_start(), self.histories.get_mut(&partition.id()).unwrap());
            let due = history.first_since(self.now - RETENTION_MS);
            if start > before {
                ensure!(
                    OnlyDueRecordsExpire,
                    partition.leads() && due.is_none_or(|due| start <= due),
                    "broker {broker} deletes {} before {start}, but {due:?} is not due",
                    partition.id()
                );
                history.deleted_end = history.deleted_end.max(start);
                self.count("expired beside a wrong clock");
            } else if partition.log().failure().is_some() && !self.is_compacted && !self.tier.is_used {
                // It may take effect although it has failed.
                let end = partition.high_watermark();
                history.deleted_end = history.deleted_end.max(due.map_or(end, |due| due.min(end)));
            }
        }
    }
}
