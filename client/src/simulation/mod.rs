//! The real producer, group consumer and reader against a faulty model of a cluster, in virtual time.
//!
//! | file | job |
//! |---|---|
//! | `model`, `log`, `group`, `network` | the cluster |
//! | `applications` | the programs that use the clients |
//! | `oracle` | the invariants |
//! | `storm` | a seed's faults, and the planted bugs |
//! | `scenarios` | single situations that would take minutes in real time |

mod applications;
mod group;
mod log;
mod model;
mod network;
mod oracle;
mod scenarios;
mod storm;

use std::sync::Arc;

use self::model::{Model, World};
use crate::connection::in_memory;

fn simulate<F: Future>(seed: u64, main: impl FnOnce(World) -> F) -> F::Output {
    let world = World::new(Model::new(seed).into());
    let shared = Arc::clone(&world);
    let _network =
        in_memory::install(seed, move |address, client| Ok(network::dial(&shared, address, client)));
    let limit = std::time::Duration::from_secs(3600);
    let main = main(world);
    tokio::time::simulate(async move { tokio::time::timeout(limit, main).await.expect("it ends") })
}
