//! A change as the lines that people read, and the objects that scripts do. Neither has a password. Pure.

use std::fmt;

use loggos_protocol::acl::Acl;
use serde_json::{Value, json};

use super::declaration::Subject;
use super::plan::{Change, Comparison, Edit};

/// The keys of a topic and a user that are no configs, as the file spells them.
pub const PARTITIONS: &str = "partitions";
pub const REPLICATION_FACTOR: &str = "replication-factor";
const PASSWORD: &str = "password";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Add,
    Change,
    Remove,
    /// No run removes it.
    RemoveByHand,
}

/// One thing in which the cluster differs from the declaration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    action: Action,
    pub subject: Subject,
    /// `None` if the subject as a whole is added or removed.
    pub key: Option<String>,
    before: Option<String>,
    after: Option<String>,
}

impl Difference {
    /// The differences that a change removes. A password that can't be compared is not known to be one.
    pub fn of(change: &Change) -> Vec<Self> {
        match change {
            Change::CreateAcls(acls) => {
                acls.iter().map(|acl| Self::whole(Action::Add, Subject::Acl(acl.clone()))).collect()
            }
            Change::DeleteAcls(acls) => {
                acls.iter().map(|acl| Self::whole(Action::Remove, Subject::Acl(acl.clone()))).collect()
            }
            Change::AlterQuotas { entity, edits } => {
                let subject = Subject::Quota(entity.clone());
                edits.iter().map(|edit| Self::of_edit(&subject, edit.key.key(), edit)).collect()
            }
            Change::CreateTopic(topic) => {
                let subject = Subject::Topic(topic.name.clone());
                let added = |key: &str, value: String| Self::of_key(&subject, key, None, Some(value));

                let mut all = vec![Self::whole(Action::Add, subject.clone())];
                all.extend(topic.partitions.map(|count| added(PARTITIONS, count.to_string())));
                all.extend(
                    topic.replication_factor.map(|count| added(REPLICATION_FACTOR, count.to_string())),
                );
                all.extend(topic.configs.iter().map(|(key, value)| added(key, value.clone())));
                all
            }
            Change::AlterTopic { name, edits } => {
                let subject = Subject::Topic(name.clone());
                edits.iter().map(|edit| Self::of_edit(&subject, &edit.key, edit)).collect()
            }
            Change::AddPartitions { name, before, after } => {
                let subject = Subject::Topic(name.clone());
                vec![Self::of_key(&subject, PARTITIONS, Some(before.to_string()), Some(after.to_string()))]
            }
            Change::AlterGroup { id, edits } => {
                let subject = Subject::Group(id.clone());
                edits.iter().map(|edit| Self::of_edit(&subject, &edit.key, edit)).collect()
            }
            Change::SetPassword { user, comparison, .. } => {
                let subject = Subject::User(user.clone());
                match comparison {
                    None => vec![Self::whole(Action::Add, subject)],
                    Some(Comparison::Different) => {
                        vec![Self { key: Some(PASSWORD.to_owned()), ..Self::whole(Action::Change, subject) }]
                    }
                    Some(Comparison::Same | Comparison::Unknown) => Vec::new(),
                }
            }
        }
    }

    /// An allowance that the declaration lacks, and that no change deletes.
    pub fn of_excess(acl: &Acl) -> Self {
        Self::whole(Action::RemoveByHand, Subject::Acl(acl.clone()))
    }

    const fn whole(action: Action, subject: Subject) -> Self {
        Self { action, subject, key: None, before: None, after: None }
    }

    fn of_edit<K, V: ToString>(subject: &Subject, key: &str, edit: &Edit<K, V>) -> Self {
        Self::of_key(
            subject,
            key,
            edit.before.as_ref().map(V::to_string),
            edit.after.as_ref().map(V::to_string),
        )
    }

    fn of_key(subject: &Subject, key: &str, before: Option<String>, after: Option<String>) -> Self {
        let action = match (&before, &after) {
            (None, _) => Action::Add,
            (_, None) => Action::Remove,
            _ => Action::Change,
        };
        Self { action, subject: subject.clone(), key: Some(key.to_owned()), before, after }
    }

    pub fn to_json(&self, is_applied: bool) -> Value {
        let action = match self.action {
            Action::Add => "add",
            Action::Change => "change",
            Action::Remove | Action::RemoveByHand => "remove",
        };
        json!({
            "action": action,
            "kind": self.subject.kind(),
            "name": self.subject.name(),
            "key": self.key,
            "before": self.before,
            "after": self.after,
            "applied": is_applied,
        })
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = match self.action {
            Action::Add => '+',
            Action::Change => '~',
            Action::Remove => '-',
            Action::RemoveByHand => '!',
        };
        write!(out, "{sign} {}", self.subject)?;

        let Some(key) = &self.key else { return Ok(()) };
        match (&self.before, &self.after) {
            (Some(before), Some(after)) => write!(out, ": {key} = {before} -> {after}"),
            (Some(value), None) | (None, Some(value)) => write!(out, ": {key} = {value}"),
            (None, None) => write!(out, ": {key}"),
        }
    }
}
