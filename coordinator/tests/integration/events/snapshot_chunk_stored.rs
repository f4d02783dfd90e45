//! `PaxosEvent::SnapshotChunkStored`: a part of a peer's snapshot is on disk.

use super::fixture::*;

#[test]
fn the_next_chunk_is_fetched() {
    let mut server = Server::downloading();
    assert_eq!(
        server.step(PaxosEvent::SnapshotChunkStored { slot: OFFERED, offset: 4 }),
        [send(2, PaxosMessage::SnapFetch { slot: OFFERED, offset: 4 })]
    );
}

#[test]
fn a_chunk_of_another_snapshot_is_ignored() {
    let mut server = Server::downloading();
    assert_eq!(server.step(PaxosEvent::SnapshotChunkStored { slot: slot(3), offset: 4 }), []);
}
