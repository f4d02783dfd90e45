//! Which clients are offered the telemetry APIs. Kafka doesn't offer them by default, so client bugs in this
//! area would first show here: librdkafka 2.5.0 aborts, and up to 2.10.0 it sends invalid pushes. Pure.

/// The first version of librdkafka without those bugs.
const LIBRDKAFKA_MIN: [u32; 3] = [2, 10, 1];

/// Whether a client that names this software in ApiVersions can push safely.
pub fn can_push(name: &str, version: &str) -> bool {
    // Bindings append librdkafka's version to their own; Confluent's share its numbering.
    let librdkafka = match version.rsplit_once("rdkafka-") {
        Some((_, version)) => version,
        None if name.contains("rdkafka") || name.starts_with("confluent-kafka") => version,
        None => return true,
    };
    let numbers =
        librdkafka.split(|sign: char| !sign.is_ascii_digit()).filter_map(|part| part.parse::<u32>().ok());
    numbers.ge(LIBRDKAFKA_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_of_librdkafka_may_not_push() {
        for (name, version, expected) in [
            ("librdkafka", "2.5.0", false),
            ("librdkafka", "v2.10.0-RC3", false),
            ("librdkafka", "2.10.1", true),
            ("librdkafka", "", false),
            ("confluent-kafka-python", "2.16.1-rdkafka-2.8.0", false),
            ("confluent-kafka-javascript", "1.4.0-librdkafka-2.11.0", true),
            ("confluent-kafka-go", "2.6.1", false),
            ("apache-kafka-java", "4.3.1", true),
        ] {
            assert_eq!(can_push(name, version), expected, "{name} {version}");
        }
    }
}
