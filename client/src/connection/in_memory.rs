//! Lets a test replace the network and the random numbers of all clients on its thread. It needs a
//! current-thread runtime.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::DuplexStream;

type Dial = dyn Fn(&str, &str) -> io::Result<DuplexStream>;

thread_local! {
    static NETWORK: RefCell<Option<(Rc<Dial>, StdRng)>> = const { RefCell::new(None) };
}

/// Restores the real network when it is dropped.
#[must_use]
pub struct Installed;

impl Drop for Installed {
    fn drop(&mut self) {
        NETWORK.take();
    }
}

/// Opens every connection with `dial(address, client_id)`. An error is a closed port, and a stream that
/// nobody serves is a stalled broker.
pub fn install(seed: u64, dial: impl Fn(&str, &str) -> io::Result<DuplexStream> + 'static) -> Installed {
    let dial: Rc<Dial> = Rc::new(dial);
    NETWORK.set(Some((dial, StdRng::seed_from_u64(seed))));
    Installed
}

pub(super) fn dial(address: &str, client_id: &str) -> Option<io::Result<DuplexStream>> {
    let dial = NETWORK.with_borrow(|network| network.as_ref().map(|(dial, _)| Rc::clone(dial)))?;
    Some(dial(address, client_id))
}

pub fn random() -> Option<u32> {
    NETWORK.with_borrow_mut(|network| network.as_mut().map(|(_, rng)| rng.random()))
}
