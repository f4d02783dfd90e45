//! The share partition: single situations, and a seeded simulation.

mod delivery_sim;
mod situations;
