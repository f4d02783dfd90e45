//! A client's connection. A broker sees its close only after the requests that were sent on it.

use std::rc::Rc;

use loggos_broker::group::ClientConnection;

use crate::world::Sim;

/// How long a close takes at most.
pub const ROUND_TRIP: u64 = 20;

/// The client holds one clone, and each request in flight another.
#[derive(Clone, Default)]
pub struct Connection(Rc<Socket>);

#[derive(Default)]
struct Socket(ClientConnection);

impl Drop for Socket {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Connection {
    /// A request has arrived. A close may follow it by up to `max_delay` milliseconds.
    pub fn arrive(self, sim: &Sim, max_delay: u64) -> ClientConnection {
        let presence = self.0.0.clone();
        sim.spawn(|sim| async move {
            sim.sleep(sim.pick(0..max_delay)).await;
            drop(self);
        });
        presence
    }
}
