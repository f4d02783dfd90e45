//! The agent, the mirror and the loader.

mod agent_faults;
mod agent_files;
mod agent_inputs;
mod agent_rotation;
mod agent_soak;
mod load;
mod load_layouts;
mod mirror;
mod mirror_changes;
