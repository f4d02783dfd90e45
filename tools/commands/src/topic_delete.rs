//! What `loggos topic delete` says: its dry run, and what is gone afterwards.

use std::collections::BTreeMap;

use loggos_client::ClientError;
use loggos_client::admin::Admin;
use loggos_inspect::model::humanize::{count, some_of};
use loggos_inspect::model::refusal::Refusal;
use loggos_inspect::model::undo;
use loggos_inspect::{Inspector, Scope, TopicDeletion};
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::tiering::Undo;
use loggos_runtime::telemetry::complain;

use crate::preview;

/// What goes with a topic, and who misses it.
pub struct Loss {
    topic: TopicDeletion,
    readers: Vec<GroupId>,
}

/// Why a dry run expects a deletion to fail.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("You lack the permission `delete` on topic {0}, and would need it on the cluster instead.")]
    Denied(TopicName),
}

impl Loss {
    fn sentence(&self, verb: &str, name: &TopicName) -> String {
        let partitions = count(self.topic.partitions, "partition");
        let mut text = format!("{verb} topic {name}, with {partitions} and {}.", self.topic.records);
        if !self.readers.is_empty() {
            text += &format!(" Its readers lose their offsets in it: {}.", some_of(&self.readers));
        }
        text
    }
}

async fn readers(inspector: &Inspector, names: &[&TopicName]) -> BTreeMap<TopicName, Vec<GroupId>> {
    let scope = if let [name] = names { Scope::Topic(name) } else { Scope::All };
    inspector.readers(scope).await
}

/// What each deletion would do, or why it would fail.
pub async fn dry_run(
    admin: &Admin,
    names: &[&TopicName],
) -> Result<Vec<Result<String, Obstacle>>, ClientError> {
    let inspector = preview::inspector(admin).await?;
    let mut readers = readers(&inspector, names).await;

    let mut outcomes = Vec::new();
    for &name in names {
        let readers = readers.remove(name).unwrap_or_default();
        let topic = check(admin, &inspector, name).await;
        outcomes.push(topic.map(|topic| {
            let loss = Loss { topic, readers };
            followed_by(loss.sentence("Deletes", name), undo::of_topic(name, loss.topic.is_tiered, None))
        }));
    }
    Ok(outcomes)
}

async fn check(admin: &Admin, inspector: &Inspector, name: &TopicName) -> Result<TopicDeletion, Obstacle> {
    // An inspection can't tell a missing topic from one that the user may not see.
    admin.describe_topic(name).await?;

    if inspector.lacks_delete_permission(name).await {
        return Err(Obstacle::Denied(name.clone()));
    }
    if let Some(refusal) = inspector.topic_deletion_refusal(name).await {
        return Err(refusal.into());
    }
    Ok(inspector.preview_topic_deletion(name).await?)
}

/// What the topics have now, as far as that can be learned quickly.
pub async fn losses(admin: &Admin, names: &[&TopicName]) -> BTreeMap<TopicName, Loss> {
    let mut losses = BTreeMap::new();
    let collect = async |inspector: &Inspector| {
        let mut readers = readers(inspector, names).await;
        for &name in names {
            if let Ok(topic) = inspector.preview_topic_deletion(name).await {
                losses
                    .insert(name.clone(), Loss { topic, readers: readers.remove(name).unwrap_or_default() });
            }
        }
    };
    preview::briefly(admin, collect).await;
    losses
}

/// Says on stderr that a topic is gone, since scripts read stdout.
pub fn report(name: &TopicName, loss: Option<&Loss>, undo: Option<Undo>) {
    let sentence = match loss {
        Some(loss) => loss.sentence("Deleted", name),
        None => format!("Deleted topic {name}, with an unknown number of records."),
    };
    let is_tiered = loss.is_some_and(|loss| loss.topic.is_tiered);
    complain(&followed_by(sentence, undo::of_topic(name, is_tiered, undo)));
}

fn followed_by(sentence: String, undo: Option<String>) -> String {
    match undo {
        Some(undo) => format!("{sentence} {undo}"),
        None => sentence,
    }
}
