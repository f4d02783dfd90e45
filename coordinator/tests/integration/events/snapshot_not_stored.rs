//! `PaxosEvent::SnapshotNotStored`: writing a snapshot has failed.

use super::fixture::*;

#[test]
fn nothing_is_released_and_the_next_snapshot_is_taken_when_due() {
    let mut server = Server::snapshotting();
    assert_eq!(server.step(PaxosEvent::SnapshotNotStored { slot: slot(1) }), []);
    let write = persist(3, None, vec![LedgerRecord::Learned { slot: slot(2), value: large_batch() }], 2);
    assert_eq!(
        server.receive(2, chosen(2, large_batch())),
        [apply(2, large_batch()), take_snapshot(2), write]
    );
}
