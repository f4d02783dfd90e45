//! A client's connection. A broker sees its close only behind the requests that were sent on it.

use std::rc::Rc;

use loggos_broker::group::Presence;

use crate::world::Sim;

/// How long a close takes at most.
pub const ROUND_TRIP: u64 = 20;

/// The client holds one clone, and each request on its way another.
#[derive(Clone, Default)]
pub struct Connection(Rc<Socket>);

#[derive(Default)]
struct Socket(Presence);

impl Drop for Socket {
    fn drop(&mut self) {
        self.0.hang_up();
    }
}

impl Connection {
    /// A request has arrived. A close may follow it by up to `max_delay` milliseconds.
    pub fn arrive(self, sim: &Sim, max_delay: u64) -> Presence {
        let presence = self.0.0.clone();
        sim.spawn(|sim| async move {
            sim.sleep(sim.pick(0..max_delay)).await;
            drop(self);
        });
        presence
    }
}
