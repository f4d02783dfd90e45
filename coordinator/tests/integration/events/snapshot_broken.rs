//! `PaxosEvent::SnapshotBroken`: a peer's snapshot is corrupt or can't be stored.

use super::fixture::*;

#[test]
fn the_download_starts_over_after_a_pause() {
    let mut server = Server::downloading();
    server.step(PaxosEvent::SnapshotChunkStored { slot: OFFERED, offset: 4 });
    assert_eq!(server.step(PaxosEvent::SnapshotBroken { slot: OFFERED }), []);
    server.advance(250);
    server.receive(2, PaxosMessage::Heartbeat(server.heartbeat(THEIRS, 2, 0, 0)));
    assert_eq!(server.tick(), [send(2, PaxosMessage::SnapFetch { slot: OFFERED, offset: 0 })]);
}
