//! What a new user may do, as ACLs and in words. The ACLs are those of `kafka-acls.sh --producer` and
//! `--consumer`. Pure.

use std::slice;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use loggos_protocol::acl::{
    Acl, CLUSTER_NAME, Operation, PatternType, Permission, ResourcePattern, ResourceType, WILDCARD,
};
use loggos_protocol::internal::ORIGINS_GROUP;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::topic_name;

/// What precedes its group in the transactional id of a Connect cluster's leader.
const CONNECT_LEADER: &str = "connect-cluster-";

/// The permissions to grant.
#[derive(Args)]
pub struct Grants {
    /// May create and write these topics; a final * makes a prefix
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', value_parser = topic_pattern)]
    produce: Vec<String>,

    /// May read these topics
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', value_parser = topic_pattern)]
    consume: Vec<String>,

    /// May use these consumer groups [default with --consume: the user's name]
    #[arg(long, value_name = "GROUP", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    group: Vec<String>,

    /// May use these transactional ids
    #[arg(long, value_name = "ID", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    transactional_id: Vec<String>,

    /// May run `loggos mirror` with these topics as its source
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', value_parser = topic_pattern)]
    mirror_from: Vec<String>,

    /// May run `loggos mirror` with these topics as its target, which allows everything on them
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', value_parser = topic_pattern)]
    mirror_to: Vec<String>,

    /// May run the Kafka Streams application with this application.id: its group, internal topics and
    /// transactions
    #[arg(long, value_name = "ID", value_parser = application_id)]
    streams: Option<String>,

    /// May run Kafka Connect workers with this group.id: the group, storage topics and transactions
    #[arg(long, value_name = "GROUP", value_parser = application_id)]
    connect: Option<String>,

    /// The workers' storage topics [default: GROUP-configs,GROUP-offsets,GROUP-status]
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', value_parser = topic_pattern, requires = "connect")]
    connect_topics: Vec<String>,

    /// May do everything
    #[arg(long)]
    admin: bool,

    /// May read /metrics; the file is a scrape config for Prometheus
    #[arg(long)]
    pub metrics: bool,
}

pub fn topic_pattern(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text != WILDCARD {
        topic_name(text.trim_suffix(WILDCARD)).map_err(|rule| format!("{rule}; * may only come last"))?;
    }
    Ok(text.to_owned())
}

/// Such an id begins the names of topics, and so follows their rules.
fn application_id(text: &str) -> Result<String, String> {
    topic_name(text).map(|_| text.to_owned())
}

/// The group of a user's Connect workers, if its ACLs are those of one.
pub fn connect_group(acls: &[Acl]) -> Option<String> {
    let allowed = acls.iter().filter(|acl| acl.entry.permission == Permission::Allow).map(|acl| &acl.pattern);
    let mut ids = allowed.filter(|pattern| {
        pattern.resource_type == ResourceType::TransactionalId && pattern.pattern_type == PatternType::Literal
    });
    ids.find_map(|id| id.name.strip_prefix(CONNECT_LEADER)).map(str::to_owned)
}

/// The group to put into a user's file, if its ACLs allow exactly one.
pub fn only_group(acls: &[Acl]) -> Option<String> {
    let allowed = acls.iter().filter(|acl| acl.entry.permission == Permission::Allow).map(|acl| &acl.pattern);
    let mut groups = allowed.filter(|pattern| {
        pattern.resource_type == ResourceType::Group && !pattern.name.starts_with(ORIGINS_GROUP)
    });

    let first =
        groups.next().filter(|group| group.pattern_type == PatternType::Literal && group.name != WILDCARD)?;
    groups.all(|group| group == first).then(|| first.name.clone())
}

impl Grants {
    /// Rejects flags that would leave the user's client without a permission that it needs.
    pub fn check(&self) -> Result<(), Failure> {
        if self.connect.is_some() && !self.consume.is_empty() && self.group.is_empty() {
            let why = "a sink connector consumes in the group connect-CONNECTOR: add that with --group";
            return Err(Failure::Usage(why.to_owned()));
        }
        Ok(())
    }

    fn storage_topics(&self) -> Vec<String> {
        match &self.connect {
            Some(group) if self.connect_topics.is_empty() => {
                ["configs", "offsets", "status"].map(|kind| format!("{group}-{kind}")).into()
            }
            _ => self.connect_topics.clone(),
        }
    }

    /// The groups that `user` may use.
    fn groups(&self, user: &str) -> Vec<String> {
        if self.group.is_empty() && !self.consume.is_empty() && self.streams.is_none() {
            vec![user.to_owned()]
        } else {
            self.group.clone()
        }
    }

    pub fn acls(&self, user: &str) -> Vec<Acl> {
        use Operation::{All, Create, Delete, Describe, DescribeConfigs, Read, Write};
        use ResourceType::{Cluster, Group, Topic, TransactionalId};

        let principal = format!("User:{user}");
        let mut acls = Vec::new();
        let mut allow = |operation, kind, names: &[String]| {
            acls.extend(
                names
                    .iter()
                    .map(|name| Acl::allow(&principal, operation, ResourcePattern::parse(kind, name))),
            );
        };

        allow(Write, Topic, &self.produce);
        allow(Create, Topic, &self.produce);
        allow(Read, Topic, &self.consume);
        allow(Read, Group, &self.groups(user));
        allow(Write, TransactionalId, &self.transactional_id);

        if !self.mirror_from.is_empty() {
            allow(Read, Topic, &self.mirror_from);
            allow(DescribeConfigs, Topic, &self.mirror_from);
            allow(Describe, Group, &[ORIGINS_GROUP.to_owned()]);
        }
        if !self.mirror_to.is_empty() {
            allow(All, Topic, &self.mirror_to);
            allow(Read, Group, &[ORIGINS_GROUP.to_owned(), format!("{ORIGINS_GROUP}.*")]);
        }

        if let Some(id) = &self.streams {
            let own = [format!("{id}-*")];
            allow(Read, Group, slice::from_ref(id));
            // Delete lets it prune its repartition topics.
            for operation in [Read, Write, Create, Delete, DescribeConfigs] {
                allow(operation, Topic, &own);
            }
            allow(Write, TransactionalId, &own);
        }

        if let Some(group) = &self.connect {
            allow(Read, Group, slice::from_ref(group));
            // DescribeConfigs lets it check that they are compacted.
            for operation in [Read, Write, Create, DescribeConfigs] {
                allow(operation, Topic, &self.storage_topics());
            }
            allow(Write, TransactionalId, &[format!("{CONNECT_LEADER}{group}"), format!("{group}-*")]);
        }

        if self.metrics {
            allow(Describe, Cluster, &[CLUSTER_NAME.to_owned()]);
        }
        if self.admin {
            for (kind, name) in
                [(Cluster, CLUSTER_NAME), (Topic, WILDCARD), (Group, WILDCARD), (TransactionalId, WILDCARD)]
            {
                allow(All, kind, &[name.to_owned()]);
            }
        }
        acls
    }

    /// The permissions, as a message.
    pub fn summary(&self, user: &str) -> String {
        let clause = |action: &str, names: &[String]| {
            let is_plural = names.first()?.ends_with(WILDCARD) || names.len() > 1;
            Some(format!("{action}{} {}", if is_plural { "s" } else { "" }, names.join(" and ")))
        };
        let clauses = [
            self.admin.then(|| "do everything".to_owned()),
            clause("write topic", &self.produce),
            clause("read topic", &self.consume),
            clause("use group", &self.groups(user)),
            clause("use transactional id", &self.transactional_id),
            clause("run Streams application", self.streams.as_slice()),
            clause("run Connect cluster", self.connect.as_slice()),
            clause("keep its state in topic", &self.storage_topics()),
            clause("mirror from topic", &self.mirror_from),
            clause("mirror to topic", &self.mirror_to),
            self.metrics.then(|| "describe the cluster and read its metrics".to_owned()),
        ];

        match clauses.into_iter().flatten().collect::<Vec<_>>().as_slice() {
            [] => format!("User:{user} may log in; give it permissions with `loggos acl allow`"),
            clauses => format!("User:{user} may {}", clauses.join(", ")),
        }
    }
}
