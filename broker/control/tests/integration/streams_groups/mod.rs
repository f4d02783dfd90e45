//! The machine of streams groups in virtual time: single situations, and a seeded simulation.

mod group;
mod sim;
mod situations;
