//! A change of the topics.

use loggos_control::group::event::GroupEvent;

use super::group::*;

#[test]
fn new_partitions_begin_an_epoch_of_a_consumer_group() {
    let mut group = Group::consumer(heartbeat("a", 0, &[]));
    assert_eq!(group.step(GroupEvent::Topics(topics(2))), NOTHING);
    assert_eq!(group.step(GroupEvent::Topics(topics(3))), ["persist Consumer 3 +a"]);
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("a", 2, &[0, 1])),
        ["persist Consumer 3 +a", "#1 a epoch 3 [0, 1, 2]"]
    );
}

#[test]
fn classic_members_watch_their_topics_themselves() {
    let mut group = Group::classic(join("a"));
    assert_eq!(group.step(GroupEvent::Topics(topics(3))), NOTHING);
}
