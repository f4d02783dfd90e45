//! `Event::SnapshotStored`: a snapshot of this server is durable.

use super::fixture::*;

const STORED: Event = Event::SnapshotStored { slot: slot(1), bytes: 8 };

#[test]
fn the_covered_log_is_released_once() {
    let mut server = Server::snapshotting();
    assert_eq!(server.step(STORED), [Action::Release { upto: slot(1) }]);
    assert_eq!(server.step(STORED), []);
}

#[test]
fn the_snapshot_is_served_to_a_peer_that_lags() {
    let mut server = Server::snapshotting();
    server.step(STORED);
    let (slot, offset) = (slot(1), 0);
    assert_eq!(
        server.receive(3, Message::FetchChosen { from: slot }),
        [send(3, Message::SnapOffer { slot, bytes: 8 })]
    );
    let envelope = envelope(1, 3, Message::SnapChunk { slot, offset, total: 8, bytes: Bytes::new() });
    assert_eq!(
        server.receive(3, Message::SnapFetch { slot, offset }),
        [Action::SendSnapshotChunk { envelope }]
    );
}
