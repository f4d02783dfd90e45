//! What a new user may do, as ACLs and in words (P). The ACLs are those of `kafka-acls.sh --producer` and `--consumer`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use loggos_protocol::acl::{
    Acl, CLUSTER_NAME, Operation, PatternType, Permission, ResourcePattern, ResourceType, WILDCARD,
};

use crate::mirror::ORIGINS_GROUP;
use crate::tools::options::topic_name;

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

    /// May do everything
    #[arg(long)]
    admin: bool,

    /// May read /metrics; the file is a scrape config for Prometheus
    #[arg(long)]
    pub metrics: bool,
}

fn topic_pattern(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text != WILDCARD {
        topic_name(text.strip_suffix(WILDCARD).unwrap_or(text))
            .map_err(|rule| format!("{rule}; * may only come last"))?;
    }
    Ok(text.to_owned())
}

/// The group to put into a user's file, if its ACLs allow exactly one.
pub fn only_group(acls: &[Acl]) -> Option<String> {
    let allowed = acls.iter().filter(|acl| acl.entry.permission == Permission::Allow).map(|acl| &acl.pattern);
    let mut groups = allowed
        .filter(|pattern| pattern.resource_type == ResourceType::Group && pattern.name != ORIGINS_GROUP);
    let first =
        groups.next().filter(|group| group.pattern_type == PatternType::Literal && group.name != WILDCARD)?;
    groups.all(|group| group == first).then(|| first.name.clone())
}

impl Grants {
    /// The groups that `user` may use.
    fn groups(&self, user: &str) -> Vec<String> {
        if self.group.is_empty() && !self.consume.is_empty() {
            vec![user.to_owned()]
        } else {
            self.group.clone()
        }
    }

    /// The ACLs.
    pub fn acls(&self, user: &str) -> Vec<Acl> {
        use Operation::{All, Create, Describe, DescribeConfigs, Read, Write};
        use ResourceType::{Cluster, Group, Topic, TransactionalId};
        let (principal, mut acls) = (format!("User:{user}"), Vec::new());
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
            allow(Read, Group, &[ORIGINS_GROUP.to_owned()]);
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

    /// The same as a sentence.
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
