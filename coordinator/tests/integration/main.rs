//! The coordinator as its callers see it: the Paxos engine driven by hand, and servers on real sockets.

mod admission;
mod conformance;
mod dialogues;
mod differential;
mod engine;
mod engine_promotion;
mod engine_upkeep;
mod events;
mod four_letter_words;
mod java_clients;
mod kazoo;
mod malformed;
mod membership;
mod membership_changes;
mod order;
mod support;
mod upkeep;
mod wire;
mod without_a_leader;
