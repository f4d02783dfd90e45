//! `PaxosEvent::SnapshotStored`: a snapshot of this server is durable.

use super::fixture::*;

const STORED: PaxosEvent = PaxosEvent::SnapshotStored { slot: slot(1), bytes: 8 };

#[test]
fn the_covered_log_is_released_once() {
    let mut server = Server::snapshotting();
    assert_eq!(server.step(STORED), [PaxosAction::Release { upto: slot(1) }]);
    assert_eq!(server.step(STORED), []);
}

#[test]
fn the_snapshot_is_served_to_a_peer_that_lags() {
    let mut server = Server::snapshotting();
    server.step(STORED);
    let (slot, offset) = (slot(1), 0);
    assert_eq!(
        server.receive(3, PaxosMessage::FetchChosen { from: slot }),
        [send(3, PaxosMessage::SnapOffer { slot, bytes: 8 })]
    );
    let envelope = envelope(1, 3, PaxosMessage::SnapChunk { slot, offset, total: 8, bytes: Bytes::new() });
    assert_eq!(
        server.receive(3, PaxosMessage::SnapFetch { slot, offset }),
        [PaxosAction::SendSnapshotChunk { envelope }]
    );
}
