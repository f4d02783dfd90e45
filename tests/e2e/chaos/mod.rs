//! Kills, power cuts and random faults under load.

mod assignment;
#[cfg(feature = "librdkafka-tests")]
mod compacted_transactions;
mod corrupt_files;
#[cfg(feature = "librdkafka-tests")]
mod dead_letters;
#[cfg(feature = "librdkafka-tests")]
mod drawn_configs;
#[cfg(feature = "librdkafka-tests")]
mod group_faults;
#[cfg(feature = "librdkafka-tests")]
mod journal_bypass_as_root;
#[cfg(feature = "librdkafka-tests")]
mod journal_size_as_root;
#[cfg(feature = "librdkafka-tests")]
mod kill_under_load;
#[cfg(feature = "librdkafka-tests")]
mod log_dirs;
#[cfg(feature = "librdkafka-tests")]
mod power_cut_cluster_as_root;
#[cfg(feature = "librdkafka-tests")]
mod power_cut_single_as_root;
#[cfg(feature = "librdkafka-tests")]
mod random_faults;
#[cfg(feature = "librdkafka-tests")]
mod scenarios;
mod schedule;
#[cfg(feature = "librdkafka-tests")]
mod share_consumers;
#[cfg(feature = "librdkafka-tests")]
mod short_pauses;
#[cfg(feature = "librdkafka-tests")]
mod transactional_copy;
#[cfg(feature = "librdkafka-tests")]
mod transient_topics;
