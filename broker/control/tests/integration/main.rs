//! The group machines and the balancer in virtual time: single events, situations and seeded simulations.

mod balancer_sim;
mod group_events;
mod group_ownership_sim;
mod group_sim;
mod inconsistent_requests;
mod streams_groups;
