//! What a source topic's configs and replication factor become in the target. Pure.

use std::collections::BTreeMap;

use loggos_client::admin::ConfigValue;

const MIN_ISR: &str = "min.insync.replicas";

/// A topic's copy, as it should be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicPlan {
    pub replication_factor: i16,
    /// The effective value of each config that is mirrored, whether the topic sets or inherits it.
    pub configs: BTreeMap<String, String>,
    /// What can't come along, each as a phrase without the topic's name.
    pub left_behind: Vec<String>,
}

/// Plans the copy of a topic with these configs and `replicas`, in a target with so many `brokers`.
pub fn plan_topic(configs: &[ConfigValue], replicas: usize, brokers: usize) -> TopicPlan {
    let factor = replicas.min(brokers).max(1);
    let mut plan =
        TopicPlan { replication_factor: i16::try_from(factor).unwrap_or(i16::MAX), ..TopicPlan::default() };
    if factor < replicas {
        plan.left_behind.push(format!("replication factor {replicas}: the target has brokers for {factor}"));
    }
    for config in configs {
        let (name, Some(value)) = (config.name.as_str(), config.value.as_deref()) else { continue };
        if name == MIN_ISR && value.parse().is_ok_and(|minimum: usize| minimum > factor) {
            plan.left_behind.push(format!("{name}={value}: the copy has {factor} replicas"));
            plan.configs.insert(name.to_owned(), factor.to_string());
        } else if loggos_config::topic_key(name).is_some_and(|key| key.is_mirrored) {
            plan.configs.insert(name.to_owned(), value.to_owned());
        } else if config.is_own && !name.starts_with("loggos.") {
            plan.left_behind.push(format!("{name}={value}"));
        }
    }
    plan
}

/// The planned configs, with their planned values, that have another value in `target`.
pub fn config_differences(plan: &TopicPlan, target: &[ConfigValue]) -> BTreeMap<String, String> {
    let differing = target.iter().filter_map(|config| {
        let planned = plan.configs.get(&config.name)?;
        (config.value.as_ref() != Some(planned)).then(|| (config.name.clone(), planned.clone()))
    });
    differing.collect()
}
