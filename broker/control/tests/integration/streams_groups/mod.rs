//! The machine of streams groups in virtual time: single situations, and a seeded simulation.

pub mod group;
mod sim;
mod situations;
mod static_members;
