//! The agent, the mirror and the loader.

mod agent_edges;
#[cfg(feature = "librdkafka-tests")]
mod agent_faults;
mod agent_files;
#[cfg(feature = "librdkafka-tests")]
mod agent_inputs;
mod agent_rotation;
mod agent_soak;
mod agent_topics;
mod ledger;
#[cfg(feature = "librdkafka-tests")]
mod load;
mod load_and_mirror;
mod load_layouts;
#[cfg(target_os = "linux")]
mod load_memory;
mod load_odd_batches;
#[cfg(feature = "librdkafka-tests")]
mod mirror;
mod mirror_changes;
