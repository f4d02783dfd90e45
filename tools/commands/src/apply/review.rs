//! What applying a file would do, found without changing anything: its plan, the broker's verdict on each
//! change, and the records that it puts at risk.

use std::collections::BTreeMap;

use loggos_client::admin::{Admin, ConfigOwner};
use loggos_client::{ClientError, ErrorCode};
use loggos_config::keys::group::loggos_share_retention_hold_topics;
use loggos_inspect::{Inspector, decides_deletion};
use loggos_protocol::acl::{Acl, Operation, Permission, ResourceType};
use loggos_protocol::ids::{GroupId, TopicName};

use super::declaration::Subject;
use super::difference::{Difference, PARTITIONS, REPLICATION_FACTOR};
use super::file::DeclaredFile;
use super::omissions::Omissions;
use super::plan::{Change, Comparison, ConfigEdit, Conflict, Plan};
use super::{execute, observe};
use crate::preview;

const HIDDEN_MOVES: &str = "could not check for reassignments, which needs describe on the cluster; during \
                            one, a topic seems to have a higher replication factor";
const HIDDEN_ACLS: &str =
    "could not check the ACLs of the quotas' users, which needs describe on the cluster";

pub struct Review {
    pub changes: Vec<Change>,
    /// The changes that the cluster would reject.
    pub rejections: Vec<Rejection>,
    /// The differences that no change removes, each with its line.
    pub conflicts: Vec<String>,
    /// The allowances that the file lacks and no change deletes, although the file names their users.
    pub excess_acls: Vec<Acl>,
    /// For each topic or group whose new configs delete stored records sooner, what they delete.
    pub losses: BTreeMap<Subject, String>,
    /// What stays as it is, or has no effect, although the file may suggest otherwise.
    pub notes: Vec<String>,
    /// Whether the file is empty or leaves out users, so that the cluster can't be said to match it.
    pub has_omissions: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("{location}: {error}")]
pub struct Rejection {
    location: String,
    /// The position of its change in the review.
    pub index: usize,
    pub error: ClientError,
}

impl Rejection {
    /// Whether the user lacks a right, so that the change itself may be valid.
    pub fn is_denial(&self) -> bool {
        matches!(
            self.error.code(),
            Some(
                ErrorCode::CLUSTER_AUTHORIZATION_FAILED
                    | ErrorCode::GROUP_AUTHORIZATION_FAILED
                    | ErrorCode::TOPIC_AUTHORIZATION_FAILED
            )
        )
    }

    /// Whether the file asks for something that this cluster can't have.
    pub fn is_invalid(&self) -> bool {
        matches!(
            self.error.code(),
            Some(
                ErrorCode::INVALID_CONFIG
                    | ErrorCode::INVALID_PARTITIONS
                    | ErrorCode::INVALID_REPLICATION_FACTOR
                    | ErrorCode::INVALID_REQUEST
                    | ErrorCode::INVALID_TOPIC_EXCEPTION
                    | ErrorCode::POLICY_VIOLATION
            )
        )
    }
}

impl Review {
    pub async fn of(file: &DeclaredFile, admin: &Admin) -> Result<Self, ClientError> {
        let state = observe::state(admin, &file.declaration).await?;
        let plan = Plan::new(&file.declaration, &state);

        let mut rejections = Vec::new();
        for (index, change) in plan.changes.iter().enumerate() {
            match execute::validate(admin, change).await {
                Ok(()) => {}
                Err(error) if error.code().is_some() => {
                    rejections.push(Rejection { location: locate_error(file, change, &error), index, error });
                }
                Err(error) => return Err(error),
            }
        }

        let mut conflicts = Vec::from_iter(plan.conflicts.iter().map(|one| describe_conflict(file, one)));
        conflicts.extend(lockout(file, admin, &plan.changes));

        let omissions = Omissions::of(&file.declaration, admin).await;
        let mut notes = notes(admin, &plan).await;
        notes.extend(omissions.warnings);
        if state.are_moves_hidden {
            notes.push(HIDDEN_MOVES.to_owned());
        }
        if state.are_acls_hidden {
            notes.push(HIDDEN_ACLS.to_owned());
        }

        Ok(Self {
            rejections,
            conflicts,
            losses: losses(file, admin, &plan.changes).await?,
            notes,
            has_omissions: omissions.are_found,
            changes: plan.changes,
            excess_acls: plan.excess_acls,
        })
    }
}

/// The line of the key that the broker's error is about, or else that of the change's subject.
fn locate_error(file: &DeclaredFile, change: &Change, error: &ClientError) -> String {
    let differences = Difference::of(change);
    let message = error.to_string();

    // Of `retention.ms` and `local.retention.ms`, the longer name is meant.
    let keys = differences.iter().filter_map(|difference| difference.key.as_deref());
    let key = match error.code() {
        Some(ErrorCode::INVALID_PARTITIONS) => Some(PARTITIONS),
        Some(ErrorCode::INVALID_REPLICATION_FACTOR) => Some(REPLICATION_FACTOR),
        _ => keys.filter(|key| message.contains(key)).max_by_key(|key| key.len()),
    };

    match (differences.first(), change) {
        (Some(first), _) => file.locate(&first.subject, key),
        (None, Change::SetPassword { user, .. }) => file.locate(&Subject::User(user.clone()), None),
        (None, _) => unreachable!("every other change removes a difference"),
    }
}

fn describe_conflict(file: &DeclaredFile, conflict: &Conflict) -> String {
    let (topic, key) = match conflict {
        Conflict::FewerPartitions { topic, .. } => (topic, PARTITIONS),
        Conflict::ReplicationFactor { topic, .. } => (topic, REPLICATION_FACTOR),
    };
    format!("{}: {conflict}", file.locate(&Subject::Topic(topic.clone()), Some(key)))
}

/// Why the run is refused, if its own user would lose the right to change ACLs. It could not repair that.
fn lockout(file: &DeclaredFile, admin: &Admin, changes: &[Change]) -> Option<String> {
    let login = admin.cluster().security().settings().sasl?;
    let user = login.user()?;
    let administers = |acl: &Acl| {
        acl.entry.principal.strip_prefix("User:") == Some(user)
            && acl.entry.permission == Permission::Allow
            && acl.pattern.resource_type == ResourceType::Cluster
            && matches!(acl.entry.operation, Operation::All | Operation::Alter)
    };

    let is_revoked =
        |change: &Change| matches!(change, Change::DeleteAcls(acls) if acls.iter().any(administers));
    if !changes.iter().any(is_revoked) || file.declaration.acls.iter().any(administers) {
        return None;
    }

    let location = file.locate(&Subject::User(user.to_owned()), None);
    Some(format!("{location}: {user} runs this command, and would lose its rights; declare its ACLs"))
}

async fn losses(
    file: &DeclaredFile,
    admin: &Admin,
    changes: &[Change],
) -> Result<BTreeMap<Subject, String>, ClientError> {
    let mut losses = BTreeMap::new();
    for change in changes {
        let (subject, loss) = match change {
            Change::AlterTopic { name, edits } => {
                (Subject::Topic(name.clone()), topic_loss(admin, name, edits).await?)
            }
            Change::AlterGroup { id, edits } => (Subject::Group(id.clone()), group_loss(id, edits)),
            _ => continue,
        };

        if let Some(Loss { key, sentences }) = loss {
            let location = file.locate(&subject, Some(key));
            losses.insert(subject, format!("{location}: {sentences}"));
        }
    }
    Ok(losses)
}

/// What new configs delete.
struct Loss<'a> {
    /// The first config that may cause it.
    key: &'a str,
    sentences: String,
}

async fn topic_loss<'a>(
    admin: &Admin,
    name: &TopicName,
    edits: &'a [ConfigEdit],
) -> Result<Option<Loss<'a>>, ClientError> {
    let Some(first) = edits.iter().find(|edit| decides_deletion(&edit.key)) else { return Ok(None) };

    let owner = ConfigOwner::Topic(name.clone());
    let settings = Vec::from_iter(edits.iter().map(|edit| (edit.key.as_str(), edit.after.as_deref())));
    let describe = async |inspector: &Inspector| inspector.losses(Some(&owner), &settings).await;
    let losses = preview::effects(admin, describe).await?;
    if losses.is_empty() {
        return Ok(None);
    }

    let sentences = format!("topic {name} deletes records sooner. {}", losses.join(" "));
    Ok(Some(Loss { key: &first.key, sentences }))
}

/// A queue that releases its hold on a topic lets the retention delete the records that it hasn't finished.
fn group_loss<'a>(id: &GroupId, edits: &'a [ConfigEdit]) -> Option<Loss<'a>> {
    let edit = edits.iter().find(|edit| edit.key == loggos_share_retention_hold_topics.name)?;
    let topics = |list: &'a Option<String>| list.as_deref().unwrap_or_default().split(',').map(str::trim);

    let is_released = |topic: &&str| !topic.is_empty() && !topics(&edit.after).any(|kept| kept == *topic);
    let released = topics(&edit.before).find(is_released)?;
    let sentences =
        format!("group {id} no longer keeps its unfinished records of topic {released} from retention.");
    Some(Loss { key: &edit.key, sentences })
}

async fn notes(admin: &Admin, plan: &Plan) -> Vec<String> {
    let mut notes = Vec::new();
    for acl in &plan.kept_denials {
        notes.push(format!("\"{acl}\" is not in the file, and stays until `loggos acl delete`"));
    }

    for change in &plan.changes {
        match change {
            Change::AddPartitions { name, .. } => {
                notes.push(format!(
                    "with more partitions, the keys of topic {name} map to other ones than before"
                ));
            }
            Change::SetPassword { user, comparison: Some(Comparison::Unknown), .. } => {
                notes.push(format!(
                    "this listener offers no SCRAM to compare the password of {user}; applying sets it"
                ));
            }
            // A user may create ACLs without the right to read configs.
            Change::CreateAcls(_) if observe::enforces_acls(admin).await == Ok(false) => {
                notes.push(
                    "ACLs are not enforced in this cluster until `loggos security required`".to_owned(),
                );
            }
            _ => {}
        }
    }
    notes
}
