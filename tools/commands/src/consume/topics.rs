//! The topics that `consume` reads: by name, or by pattern.

use std::collections::BTreeSet;

use clap::Args;
use loggos_client::{ClientError, Cluster, Subscription};
use loggos_protocol::ids::{PartitionId, TopicName, TopicPartition};
use loggos_runtime::options::topic_name;
use loggos_runtime::terminal::regex_error;
use regex::Regex;

use crate::{Failure, ends};

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// The topics
    #[arg(value_name = "TOPIC", required_unless_present_any = ["topic", "include"])]
    topics: Vec<String>,

    /// A topic; may be given several times
    #[arg(long, short = 't', value_name = "TOPIC")]
    topic: Vec<String>,

    /// Each TOPIC is a regular expression that matches anywhere in a name, such as '^orders\.'
    #[arg(long, short = 'r')]
    regex: bool,

    /// The topics whose whole name matches this regular expression
    #[arg(long, alias = "pattern", value_name = "REGEX", conflicts_with_all = ["topics", "topic", "regex"])]
    include: Option<String>,
}

pub enum Topics {
    Named(BTreeSet<TopicName>),
    /// The pattern as typed, and as it matches whole names.
    Matching(String, Regex),
}

impl Options {
    pub fn topics(&self) -> Result<Topics, Failure> {
        let words: Vec<&str> = self.topics.iter().chain(&self.topic).map(String::as_str).collect();
        let (typed, padding) = match &self.include {
            Some(pattern) => (vec![pattern.as_str()], ""),
            None if self.regex => (words, ".*"),
            None => {
                let hint = "give several as separate words, and a pattern with --regex";
                let name = |word| topic_name(word).map_err(|why| format!("'{word}': {why}; {hint}"));
                let names: Result<_, _> = words.into_iter().map(name).collect();
                return names.map(Topics::Named).map_err(Failure::Usage);
            }
        };

        let compile = |pattern: &str| {
            Regex::new(pattern)
                .map_err(|error| Failure::Usage(format!("'{pattern}': {}", regex_error(&error))))
        };
        // Each pattern is checked alone, so that an error quotes what was typed.
        for pattern in &typed {
            compile(pattern)?;
        }

        let whole = compile(&format!("^{padding}(?:(?:{})){padding}$", typed.join(")|(?:")))?;
        Ok(Topics::Matching(typed.join("' or '"), whole))
    }
}

impl Topics {
    pub fn subscription(&self) -> Subscription {
        match self {
            Self::Named(names) => Subscription::topics(names.iter().cloned()),
            Self::Matching(_, pattern) => Subscription::Pattern(pattern.to_string()),
        }
    }

    /// The topics that are meant now. A pattern leaves out internal ones.
    pub async fn names(&self, cluster: &Cluster) -> Result<Vec<TopicName>, ClientError> {
        match self {
            Self::Named(names) => Ok(names.iter().cloned().collect()),
            Self::Matching(_, pattern) => {
                let metadata = cluster.refresh_all().await?;
                let visible =
                    metadata.topics.iter().filter(|(_, topic)| !topic.internal && topic.error.is_none());
                Ok(visible
                    .map(|(name, _)| name.clone())
                    .filter(|name| pattern.is_match(name.as_str()))
                    .collect())
            }
        }
    }

    /// The topics' partitions, or only those with one of `numbers`, which named topics must have.
    pub async fn partitions(
        &self,
        cluster: &Cluster,
        numbers: &[PartitionId],
    ) -> Result<Vec<TopicPartition>, ClientError> {
        let mut found = Vec::new();
        let required = if matches!(self, Self::Named(_)) { numbers } else { &[] };
        for topic in self.names(cluster).await? {
            found.extend(ends::chosen_partitions(cluster, &topic, required).await?);
        }
        found.retain(|id| numbers.is_empty() || numbers.contains(&id.partition));
        Ok(found)
    }

    /// Says that a pattern matches nothing: as an error, unless the command goes on to wait for such a topic.
    pub fn report_no_match(&self, follows: bool) -> Result<(), Failure> {
        match self {
            Self::Named(_) => {}
            Self::Matching(typed, _) if follows => {
                loggos_runtime::telemetry::complain(&format!(
                    "no topic matches '{typed}' yet; waiting for one"
                ));
            }
            Self::Matching(typed, _) => return Err(Failure::Failed(format!("no topic matches '{typed}'"))),
        }
        Ok(())
    }
}
