//! The tail on a simulated file system.

mod accounting;
mod agent;
mod denied;
mod edges;
mod histories;
mod missed;
mod pauses;
mod read_errors;
mod rings;
mod rotations;
mod rotators;
mod simulation;
