//! `PaxosEvent::SnapshotReceived`: a peer's snapshot is complete.

use super::fixture::*;

fn received(head: Bytes) -> PaxosEvent {
    PaxosEvent::SnapshotReceived { slot: OFFERED, bytes: 8, head }
}

#[test]
fn a_snapshot_is_installed_once() {
    let mut server = Server::downloading();
    assert_eq!(
        server.step(received(snapshot_head())),
        [PaxosAction::Restore { slot: OFFERED }, PaxosAction::Release { upto: OFFERED }]
    );
    assert_eq!(server.step(received(snapshot_head())), []);
}

#[test]
fn a_snapshot_with_a_malformed_head_is_ignored() {
    let mut server = Server::downloading();
    assert_eq!(server.step(received("?".into())), []);
}

#[test]
fn a_leader_installs_no_snapshot() {
    let mut server = Server::leader();
    assert_eq!(server.step(received(snapshot_head())), []);
}
