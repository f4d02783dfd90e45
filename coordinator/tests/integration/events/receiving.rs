//! `PaxosEvent::Receiving`: a part of a large response has arrived.

use super::fixture::*;

/// Lets 250 ms pass under a live leader, and returns the requests for chunks that are sent then.
fn wait(server: &mut Server, round: u64) -> Vec<PaxosAction> {
    server.advance(250);
    server.receive(2, PaxosMessage::Heartbeat(server.heartbeat(THEIRS, round, 0, 0)));
    server.step(PaxosEvent::Tick)
}

fn next_chunk() -> PaxosAction {
    send(2, PaxosMessage::SnapFetch { slot: OFFERED, offset: 4 })
}

#[test]
fn a_chunk_is_requested_again_only_after_silence() {
    let mut server = Server::downloading();
    server.step(PaxosEvent::SnapshotChunkStored { slot: OFFERED, offset: 4 });
    for round in 2..100 {
        assert_eq!(server.step(PaxosEvent::Receiving(id(2))), []);
        assert_eq!(wait(&mut server, round), []);
    }

    // The last part came 250 ms ago, and the silence may last 3 s.
    for round in 100..110 {
        assert_eq!(wait(&mut server, round), []);
    }
    assert_eq!(wait(&mut server, 110), [next_chunk()]);
}

#[test]
fn a_source_that_has_died_gets_no_more_time() {
    let mut server = Server::downloading();
    server.step(PaxosEvent::SnapshotChunkStored { slot: OFFERED, offset: 4 });
    server.step(PaxosEvent::Receiving(id(2)));
    server.step(PaxosEvent::Unreachable(id(2)));

    assert_eq!(wait(&mut server, 2), []);
    assert_eq!(wait(&mut server, 3), [next_chunk()]);
}
