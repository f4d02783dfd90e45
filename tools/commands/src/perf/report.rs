//! The figures of a machine, and what follows from them.

use std::fmt;

use serde::Serialize;
use serde_json::{Value, json};

use super::workload::{Latency, RECORD_BYTES};

/// Durable appends without a broker.
#[derive(Serialize)]
pub struct DiskFigures {
    pub bytes_per_second: f64,
    pub latency: Latency,
}

/// Acknowledged records.
#[derive(Serialize)]
pub struct BrokerFigures {
    pub bytes_per_second: f64,
    pub processors_used: f64,
    pub latency: Latency,
}

#[derive(Serialize)]
pub struct Report {
    pub processors: usize,
    /// Whether the directory is in memory, so that nothing was durable.
    pub is_memory: bool,
    pub disk: DiskFigures,
    pub broker: BrokerFigures,
}

impl Report {
    /// The resource of which the broker uses the larger share, and that share.
    fn bound(&self) -> (&'static str, f64) {
        let disk = self.broker.bytes_per_second / self.disk.bytes_per_second;
        let cpu = self.broker.processors_used / self.processors as f64;
        if disk >= cpu { ("disk", disk) } else { ("CPU", cpu) }
    }

    pub fn to_json(&self) -> Value {
        let mut all = json!(self);
        let (resource, share) = self.bound();
        all["bound"] = json!({ "resource": resource, "share": share });
        all
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { processors, disk, broker, .. } = self;
        writeln!(f, "        durable MB/s   one write of 1 KiB, p50 and p99")?;
        for (name, rate, latency) in [
            ("disk", disk.bytes_per_second, disk.latency),
            ("broker", broker.bytes_per_second, broker.latency),
        ] {
            writeln!(f, "{name:8}{:12.0}   {:.2} ms, {:.2} ms", rate / 1e6, latency.p50_ms, latency.p99_ms)?;
        }

        let records = broker.bytes_per_second / RECORD_BYTES as f64;
        let used = broker.processors_used;
        writeln!(
            f,
            "\nThe broker takes {records:.0} records of 1 KiB a second, with {used:.2} of {processors} processors."
        )?;

        let (resource, share) = self.bound();
        writeln!(f, "The {resource} is the bound, and the broker reaches {:.0} % of it.", share * 100.0)?;
        writeln!(f, "That is one connection with large batches, without network, replicas or consumers.")?;
        if self.is_memory {
            writeln!(
                f,
                "This directory is in memory (tmpfs), so nothing was durable. Name a disk with --dir."
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_is_the_resource_with_the_least_left() {
        let latency = Latency::default();
        let processors = 2;
        let report = |disk| Report {
            processors,
            is_memory: false,
            disk: DiskFigures { bytes_per_second: disk, latency },
            broker: BrokerFigures { bytes_per_second: 900.0, processors_used: 1.5, latency },
        };
        assert_eq!([report(1000.0).bound(), report(9000.0).bound()], [("disk", 0.9), ("CPU", 0.75)]);
    }
}
