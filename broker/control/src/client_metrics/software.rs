//! Decides which clients are offered the telemetry APIs (KIP-714) in ApiVersions. Kafka doesn't offer these
//! APIs by default, so a client with a telemetry bug can work with Kafka and then fail with Loggos. Such
//! client versions aren't offered the APIs. Pure.

/// The first librdkafka with working telemetry: 2.5.0 aborts, and versions up to 2.10.0 send invalid pushes.
const LIBRDKAFKA_MIN: [u32; 3] = [2, 10, 1];
/// The first Java client with working telemetry. Earlier consumers can wait 30 s for a last push when they
/// close (KAFKA-17731).
const JAVA_MIN: [u32; 3] = [3, 8, 1];
/// [`JAVA_MIN`] in the numbering of Confluent's builds, such as `7.8.1-ccs`.
const CONFLUENT_JAVA_MIN: [u32; 3] = [7, 8, 1];

/// When a client is offered the telemetry APIs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TelemetryOffer {
    Always,
    /// Offered only once an operator has created a subscription.
    IfSubscribed,
    Never,
}

impl TelemetryOffer {
    /// The offer for a client that sends this software name and version in ApiVersions.
    pub fn to(name: &str, version: &str) -> Self {
        // Language bindings append librdkafka's version to their own version. Confluent's bindings use
        // librdkafka's numbering directly.
        let librdkafka = match version.rsplit_once("rdkafka-") {
            Some((_, version)) => Some(version),
            None if name.contains("rdkafka") || name.starts_with("confluent-kafka") => Some(version),
            None => None,
        };
        let is_confluent_build = version.ends_with("-ccs") || version.ends_with("-ce");
        let java_min = if is_confluent_build { CONFLUENT_JAVA_MIN } else { JAVA_MIN };

        match (librdkafka, name) {
            (Some(version), _) if is_at_least(version, LIBRDKAFKA_MIN) => Self::Always,
            (Some(_), _) => Self::Never,
            (None, "apache-kafka-java") if is_at_least(version, java_min) => Self::Always,
            // Offering is harmless: Loggos's own client never pushes, nor does a client too old to name
            // itself.
            (None, "loggos" | "") => Self::Always,
            (None, _) => Self::IfSubscribed,
        }
    }
}

fn is_at_least(version: &str, minimum: [u32; 3]) -> bool {
    let numbers =
        version.split(|sign: char| !sign.is_ascii_digit()).filter_map(|part| part.parse::<u32>().ok());
    numbers.ge(minimum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tested_software_pushes_by_default() {
        for (name, version, expected) in [
            ("librdkafka", "2.5.0", TelemetryOffer::Never),
            ("librdkafka", "v2.10.0-RC3", TelemetryOffer::Never),
            ("librdkafka", "2.10.1", TelemetryOffer::Always),
            ("librdkafka", "", TelemetryOffer::Never),
            ("confluent-kafka-python", "2.16.1-rdkafka-2.8.0", TelemetryOffer::Never),
            ("confluent-kafka-javascript", "1.4.0-librdkafka-2.11.0", TelemetryOffer::Always),
            ("confluent-kafka-go", "2.6.1", TelemetryOffer::Never),
            ("apache-kafka-java", "4.3.1", TelemetryOffer::Always),
            ("apache-kafka-java", "3.8.1", TelemetryOffer::Always),
            ("apache-kafka-java", "3.8.0", TelemetryOffer::IfSubscribed),
            ("apache-kafka-java", "7.7.1-ccs", TelemetryOffer::IfSubscribed),
            ("apache-kafka-java", "7.9.0-ce", TelemetryOffer::Always),
            ("kgo", "1.19.0", TelemetryOffer::IfSubscribed),
        ] {
            assert_eq!(TelemetryOffer::to(name, version), expected, "{name} {version}");
        }
    }
}
