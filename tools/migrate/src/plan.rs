//! `plan` and `status`, which write nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_client::ClientError;
use loggos_mirror::{GroupPlan, plan_topic};
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::messages::CreateTopicsRequest;
use loggos_protocol::kafka::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use crate::error::{MigrateError, require_none};
use crate::finding::Finding;
use crate::migration::{Direction, Migration};
use crate::model::{Phase, SCHEMAS, Survey};
use crate::output::{self, count, joined};
use crate::{checks, groups};

/// No request can list a cluster's clients, so the plan can only say where to look.
const OLDER_CLIENTS: &str = "if you have older clients, they keep working, but converting their records \
                             costs CPU; Kafka's metric DeprecatedRequestsPerSec names them";

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const VALIDATION_TIMEOUT_MS: i32 = 10_000;

pub async fn plan(migration: &Migration<'_>) -> Result<(), MigrateError> {
    let survey = migration.survey(Direction::Forward).await?;
    if survey.old.topics.is_empty() && survey.old.unreadable.is_empty() {
        return Err(MigrateError::NoTopic("is selected"));
    }

    let rows = survey.old.topics.iter().map(|(name, topic)| {
        let copy = survey.new.topics.get(name);
        let replicas = match copy {
            Some(copy) => copy.replicas.to_string(),
            None if topic.replicas == 1 && survey.new.brokers > 1 => "default".to_owned(),
            None => topic.replicas.min(survey.new.brokers).to_string(),
        };
        let phase = survey.phase(name);
        let lag = if phase.awaits_promotion() { topic.lag(copy).to_string() } else { "-".to_owned() };
        let replicas = format!("{} -> {replicas}", topic.replicas);
        [name.to_string(), topic.partitions.len().to_string(), replicas, lag, phase.name().to_owned()]
    });
    output::rows(["TOPIC", "PARTITIONS", "REPLICAS", "OFFSETS TO COPY", "PHASE"], rows);

    let mut blockers = checks::conflicts(&survey);
    blockers.extend(validate_creation(migration, &survey).await?);

    let source = migration.snapshot(&migration.old, &survey.old_topics(Phase::awaits_promotion)).await?;
    let mut comes = Vec::new();
    if source.topics.contains_key(&TopicName::from(SCHEMAS)) {
        comes.push(
            "the schemas in _schemas, with their ids; after promote, `loggos schema adopt` opens them"
                .to_owned(),
        );
    }
    if !source.groups.is_empty() {
        comes.push(format!(
            "the offsets of {}: {}",
            count(source.groups.len(), "group"),
            joined(source.groups.keys())
        ));
    }
    match migration.access(&migration.old).await {
        Ok(access) if access.lines().next().is_some() => {
            comes.extend(access.lines());
            blockers.extend(migration.plan_access().await.err());
        }
        outcome => blockers.extend(outcome.err()),
    }

    output::section("comes along", comes);
    left_behind(migration, &survey).await?.print();
    output::line(OLDER_CLIENTS);
    output::section("must end before promote", checks::in_use(&source, false));
    require_none("the move is blocked", blockers)?;
    output::line("nothing blocks the move; next: loggos migrate start");
    Ok(())
}

pub async fn status(migration: &Migration<'_>) -> Result<(), MigrateError> {
    let survey = migration.survey(Direction::Forward).await?;
    let rows = survey.old.topics.iter().map(|(name, topic)| {
        let copy = survey.new.topics.get(name);
        let phase = survey.phase(name);
        let (lag, back) = match copy {
            _ if phase.awaits_promotion() => (Some(topic.lag(copy)), None),
            Some(copy) if phase != Phase::Open => (None, Some(copy.lag(Some(topic)))),
            _ => (None, None),
        };
        let cell = |lag: Option<i64>| lag.map_or("-".to_owned(), |lag| lag.to_string());
        [name.to_string(), phase.name().to_owned(), cell(lag), cell(back)]
    });
    output::rows(["TOPIC", "PHASE", "LAG", "LAG BACK"], rows);
    print_orphans(&survey);

    let awaiting = survey.old_topics(Phase::awaits_promotion);
    let (source, target) = tokio::try_join!(
        migration.snapshot(&migration.old, &awaiting),
        migration.snapshot(&migration.new, &awaiting)
    )?;
    if !source.groups.is_empty() {
        let mut rows = Vec::new();
        for (id, group) in &source.groups {
            let copy = target.groups.get(id);
            let members = match (group.has_members, copy.is_some_and(|copy| copy.has_members)) {
                (true, true) => "in both clusters",
                (true, false) => "in the old cluster",
                (false, true) => "in the new cluster",
                (false, false) => "none",
            };
            let copied = migration.new.retrying(|| migration.new.groups.copied(id.as_str())).await?;
            let due =
                GroupPlan::new(&group.offsets, &copy.cloned().unwrap_or_default().offsets, &copied).offsets;
            rows.push([id.to_string(), members.to_owned(), due.len().to_string()]);
        }
        output::rows(["GROUP", "MEMBERS", "PARTITIONS BEHIND"], rows.into_iter());
    }

    output::section("must end before promote", checks::in_use(&source, false));
    let mut findings = checks::conflicts(&survey);
    findings.retain(|finding| !matches!(finding, Finding::Returning(_)));
    require_none("the move needs attention", findings)
}

/// Names the copies whose originals were deleted. They stay, because no other copy may be left.
pub fn print_orphans(survey: &Survey) {
    let heading =
        "deleted in the old cluster; delete the copy too, or open it with `loggos migrate failover`";
    output::section(heading, survey.orphans());
}

/// Has the new cluster check the names, configs and permissions of the topics that it lacks.
async fn validate_creation(migration: &Migration<'_>, survey: &Survey) -> Result<Vec<Finding>, MigrateError> {
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    let absent = survey.old.topics.iter().filter(|(name, _)| {
        !survey.new.topics.contains_key(*name) && !survey.new.unreadable.contains_key(*name)
    });
    let topics = absent.map(|(name, topic)| {
        let plan = plan_topic(&topic.configs, topic.replicas, survey.new.brokers);
        let configs = plan.configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        CreatableTopic::default()
            .with_name(text(name.as_str()).into())
            .with_num_partitions(i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
            .with_replication_factor(plan.replication_factor)
            .with_configs(configs.collect())
    });
    let request = CreateTopicsRequest::default()
        .with_topics(topics.collect())
        .with_validate_only(true)
        .with_timeout_ms(VALIDATION_TIMEOUT_MS);
    if request.topics.is_empty() {
        return Ok(Vec::new());
    }

    let new = &migration.new;
    let response = new.retrying(|| async { new.controller().await?.call(&request).await }).await?;
    let refused = response.topics.iter().filter(|topic| topic.error_code != 0).map(|topic| {
        let code = || loggos_client::error::explain(ErrorCode::new(topic.error_code), None);
        let reason = topic.error_message.as_ref().map_or_else(code, ToString::to_string);
        Finding::NotCreatable(TopicName::from(topic.name.as_str()), reason)
    });
    Ok(refused.collect())
}

/// How the new cluster will differ from the old one.
pub struct LeftBehind {
    lines: Vec<String>,
    warnings: Vec<String>,
}

impl LeftBehind {
    pub fn print(&self) {
        output::section("stays behind", &self.lines);
        output::section("check in the new cluster", &self.warnings);
    }
}

pub async fn left_behind(migration: &Migration<'_>, survey: &Survey) -> Result<LeftBehind, MigrateError> {
    let old = &migration.old;
    let new = &migration.new;
    let mut lines = settings_left_behind(survey);
    let mut name = |what: &str, items: Vec<String>| {
        if !items.is_empty() {
            lines.push(format!("{what}: {}", joined(items)));
        }
    };

    let known = old.admin.cluster().known();
    let others = known.topics.iter().filter(|(name, topic)| !topic.internal && !migration.is_selected(name));
    name("topics that are not selected", others.map(|(name, _)| name.to_string()).collect());

    let (shared, mut others): (Vec<_>, Vec<_>) =
        groups::list(old).await?.into_iter().partition(groups::is_share);
    others.retain(|group| !migration.groups.is_match(group.id.as_str()));
    name("groups that are not selected", others.iter().map(|group| group.id.to_string()).collect());
    name(
        "the state and configs of share groups, whose starts must be set for a promotion",
        shared.iter().map(|group| group.id.to_string()).collect(),
    );

    let (users, existing, ids, configs) = tokio::join!(
        briefly(old.admin.list_users()),
        briefly(new.admin.list_users()),
        briefly(old.admin.list_transactions(&[])),
        old.broker_configs()
    );
    match users {
        Ok(users) => {
            let existing = existing.unwrap_or_default();
            let missing = users.into_keys().filter(|user| !existing.contains_key(user)).collect();
            name("passwords, which no client can read; use `loggos user create` for", missing);
        }
        Err(error) => name("passwords, and their users can't be listed", vec![error.to_string()]),
    }
    let ids = ids.unwrap_or_default().iter().map(|listed| listed.id.to_string()).collect();
    name("the state of transactional ids, whose producers must be restarted", ids);

    let dynamic = configs.unwrap_or_default().into_iter().filter(|(_, is_dynamic)| *is_dynamic);
    let (restrictions, others): (Vec<_>, _) =
        dynamic.map(|(key, _)| key).partition(|key| loggos_translate::is_restriction(key, ""));
    name("restrictions of logins that were set at run time; give the new brokers --set for", restrictions);
    name("broker configs that were set at run time, which new topics don't inherit", others);

    let kept = migration.plan_access().await.unwrap_or_default().kept.into_iter();
    let mut warnings = Vec::from_iter(kept.map(|name| format!("{name} differs, and no longer follows")));
    if let (Ok(source), Ok(target)) = tokio::join!(migration.access(old), migration.access(new)) {
        let own = target.without(&source);
        let principals = own.acls.into_iter().map(|acl| acl.entry.principal);
        let owners: BTreeSet<_> =
            principals.chain(own.quotas.keys().map(|(entity, _)| entity.to_string())).collect();
        if !owners.is_empty() {
            warnings.push(format!("it has ACLs or quotas that the old one lacks, for: {}", joined(owners)));
        }
        if !source.acls.is_empty() && !migration.has_target_config() {
            warnings.push("it accepts clients without a login, so it may not enforce the ACLs".to_owned());
        }
    }
    Ok(LeftBehind { lines, warnings })
}

/// Apache Kafka doesn't respond to a request for all users that it denies, which must not delay a cutover.
async fn briefly<T>(request: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
    let late = |_| ClientError::Timeout { what: "the response".to_owned(), after: LOOKUP_TIMEOUT };
    loggos_dial::timeout(LOOKUP_TIMEOUT, request).await.map_err(late)?
}

/// The topics' configs and replicas that the copies lack, with the topics that each concerns.
fn settings_left_behind(survey: &Survey) -> Vec<String> {
    let mut topics: BTreeMap<String, Vec<&TopicName>> = BTreeMap::new();
    for (name, topic) in survey.old.topics.iter().filter(|(name, _)| survey.phase(name).awaits_promotion()) {
        let copy = survey.new.topics.get(name);
        let plan =
            plan_topic(&topic.configs, topic.replicas, copy.map_or(survey.new.brokers, |copy| copy.replicas));
        for what in plan.left_behind {
            topics.entry(what).or_default().push(name);
        }
    }
    topics.into_iter().map(|(what, topics)| format!("{what} ({})", joined(topics))).collect()
}
