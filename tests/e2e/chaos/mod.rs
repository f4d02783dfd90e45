//! Kills, power cuts and random faults under load.

mod group_faults;
mod journal_bypass;
mod kill_under_load;
mod power_cut_cluster;
mod power_cut_single;
mod random_faults;
mod transactional_copy;
