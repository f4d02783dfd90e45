//! The metrics of topics and groups. They are written at each scrape, so a deleted topic's or group's series
//! end.
//!
//! | file | job |
//! |---|---|
//! | `sampler` | measures the lag of a broker's groups at intervals, for its metrics and its history |
//! | `disk_forecast` | predicts at intervals when the broker's disk will be full |
//! | `families` | the `loggos_*` families of topics, groups and clients (pure) |

mod disk_forecast;
mod families;
mod sampler;

pub use sampler::Sampler;
