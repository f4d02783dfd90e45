//! Kills, power cuts and random faults under load.

mod assignment;
mod compacted_transactions;
mod corrupt_files;
mod dead_letters;
mod group_faults;
mod journal_bypass;
mod kill_under_load;
mod power_cut_cluster;
mod power_cut_single;
mod random_faults;
mod scenarios;
mod schedule;
mod share_consumers;
mod transactional_copy;
