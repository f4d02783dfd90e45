//! A streams group's internal topics are created with the permissions of the member that needs them.

use loggos_harness::Server;
use loggos_harness::streams::{Member, subtopology};
use loggos_harness::wire::text;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{GroupId, StreamsGroupDescribeRequest};

use super::fixture::{Fixture, call};

#[tokio::test]
async fn internal_topics_need_the_members_right_to_create_them() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.output("topic create input");
    let join = Member::new("app", "a", vec![subtopology("0", "input", Some("app-changelog"))]).request;
    fixture.allow("reader", "read group, describe topic").await;
    let response = call(&fixture.login("reader").await, 0, &join).await;
    assert!(format!("{:?}", response.status).contains("Unauthorized to CREATE"), "{response:?}");
    assert!(!fixture.output("topic list").contains("app-changelog"));

    fixture.allow("creator", "read group, describe topic, create topic").await;
    assert_eq!(call(&fixture.login("creator").await, 0, &join).await.error_code, 0);
    assert!(fixture.output("topic list").contains("app-changelog"));

    fixture.allow("watcher", "describe group").await;
    let describe = StreamsGroupDescribeRequest::default().with_group_ids(vec![GroupId(text("app"))]);
    let group = call(&fixture.login("watcher").await, 0, &describe).await.groups.remove(0);
    assert_eq!((group.error_code, group.topology), (ErrorCode::TOPIC_AUTHORIZATION_FAILED.raw(), None));
}
