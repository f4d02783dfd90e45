//! `PaxosEvent::Stalled`: the process was suspended.

use super::fixture::*;

#[test]
fn a_stall_postpones_the_election_once() {
    let mut server = Server::follower();
    for expected in [vec![], election()] {
        server.advance(1000);
        assert_eq!(server.step(PaxosEvent::Stalled(std::time::Duration::from_secs(1))), []);
        assert_eq!(server.step(PaxosEvent::Tick), expected);
    }
}
