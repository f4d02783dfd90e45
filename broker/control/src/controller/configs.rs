//! Changes the configs of topics, brokers and groups in the registry.

use std::collections::BTreeSet;

use loggos_boxed::boxed;
use loggos_config::change::ConfigResourceType;
use loggos_config::keys::topic::loggos_protected;
use loggos_config::{Configs, agreement, is_sensitive, layers};
use loggos_protocol::ids::{BrokerId, GroupId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_registry::RegistryError;

use super::{ATTEMPTS, Admin, AdminError, schemas};
use crate::metadata::{ClusterView, TopicDefaults, TopicView};

static NO_CONFIGS: Configs = Configs::new();

/// A topic, broker or group whose configs are stored in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigEntity {
    Topic(TopicName),
    /// One broker, or with `None` the cluster-wide default for all brokers.
    Broker(Option<BrokerId>),
    Group(GroupId),
}

impl ConfigEntity {
    pub fn configs<'a>(&self, view: &'a ClusterView) -> Option<&'a Configs> {
        match self {
            Self::Topic(name) => view.topics.get(name).map(|topic| &topic.configs),
            Self::Broker(id) => view.broker_configs.get(id),
            Self::Group(id) => Some(view.group_configs.get(id).unwrap_or(&NO_CONFIGS)),
        }
    }

    pub const fn of(&self) -> ConfigResourceType {
        match self {
            Self::Topic(_) => ConfigResourceType::Topic,
            Self::Broker(_) => ConfigResourceType::Broker,
            Self::Group(_) => ConfigResourceType::Group,
        }
    }

    fn path(&self) -> String {
        match self {
            Self::Topic(name) => path::topic_config(name),
            Self::Broker(id) => path::broker_config(*id),
            Self::Group(id) => path::group_config(id),
        }
    }
}

/// Logs each changed config with its former value, so that an operator can trace the change.
fn log_changes(path: &str, before: &Configs, after: &Configs) {
    let resource = path.trim_prefix("/config/");
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();

    for config in names.into_iter().filter(|name| *name != layers::EXPLICIT) {
        if before.get(config) != after.get(config) {
            let former = logged_value(before, config);
            let value = logged_value(after, config);
            tracing::info!(resource, config, former, value, "config changed");
        }
    }
}

fn logged_value<'a>(configs: &'a Configs, name: &str) -> &'a str {
    match configs.get(name) {
        None => "(default)",
        Some(_) if is_sensitive(name) => "(hidden)",
        Some(value) => value,
    }
}

impl Admin {
    /// Checks a topic's new configs `after` against each other and against the cluster's support for tiered
    /// storage. If they make `_schemas` writable, adds the configs that the schema registry requires.
    /// `before` are the topic's old configs, and are empty for a new topic.
    pub(super) async fn check_topic_configs(
        &self,
        topic: &TopicName,
        partitions: usize,
        before: &Configs,
        after: &mut Configs,
    ) -> Result<(), AdminError> {
        schemas::pin(topic, partitions, before, after)?;
        self.check_tiering(topic, before, after).await
    }

    /// Refuses the deletion of a topic with `loggos.protected`. The config is read from the registry, since
    /// this broker's view may lack a change that another broker has acknowledged.
    ///
    /// # Errors
    ///
    /// `POLICY_VIOLATION`, and errors of the registry.
    #[boxed]
    pub async fn check_deletable(&self, topic: &TopicView) -> Result<(), AdminError> {
        let name = &topic.name;
        self.registry.session().sync().await?;
        let (stored, version) = self.registry.configs_at(&path::topic_config(name)).await?;

        // If the topic's config node is missing (`version` is `None`), as after somebody deleted it by hand,
        // use the configs from this broker's cached metadata.
        let configs = if version.is_some() { &stored } else { &topic.configs };
        if !loggos_protected.is_enabled(configs) {
            return Ok(());
        }

        let message = format!(
            "Topic {name} is protected; run `loggos topic alter {name} --config loggos.protected=false` first."
        );
        Err(AdminError::new(ErrorCode::POLICY_VIOLATION, message))
    }

    /// Replaces an entity's configs by what `change` derives from them; returns the new configs if they
    /// differ.
    ///
    /// # Errors
    ///
    /// The errors of `change` and of the registry.
    pub async fn change_configs(
        &self,
        entity: &ConfigEntity,
        change: impl Fn(Configs) -> Result<Configs, AdminError>,
        validate_only: bool,
    ) -> Result<Option<Configs>, AdminError> {
        let topic = if let ConfigEntity::Topic(name) = entity { Some(name) } else { None };
        let path = entity.path();
        if validate_only || !matches!(entity, ConfigEntity::Broker(_)) {
            return self.change_node(&path, topic, change, validate_only).await;
        }

        let (stored, _) = self.registry.configs_at(&path).await?;
        let defaults = agreement::changed_by_request(&stored, |configs| change(configs).ok());
        let after = self.change_node(&path, topic, change, validate_only).await?;
        TopicDefaults::apply_change(&self.registry, &self.metadata, &defaults).await?;
        Ok(after)
    }

    /// Like [`Admin::change_configs`], for the configs in the node at `path`.
    pub async fn change_configs_at(
        &self,
        path: &str,
        change: impl Fn(Configs) -> Result<Configs, AdminError>,
        validate_only: bool,
    ) -> Result<Option<Configs>, AdminError> {
        self.change_node(path, None, change, validate_only).await
    }

    async fn change_node(
        &self,
        path: &str,
        topic: Option<&TopicName>,
        change: impl Fn(Configs) -> Result<Configs, AdminError>,
        validate_only: bool,
    ) -> Result<Option<Configs>, AdminError> {
        for _ in 0..ATTEMPTS {
            // Read the configs with their node's version. The write below is conditional on that version, so
            // no concurrent change can slip in between the validation and the write.
            let (mut before, version) = self.registry.configs_at(path).await?;
            // If the topic's config node is missing (`version` is `None`), as after somebody deleted it by
            // hand, start from the configs in this broker's cached metadata.
            if version.is_none()
                && let Some(known) = topic.and_then(|name| self.metadata.view().topics.get(name).cloned())
            {
                before.clone_from(&known.configs);
            }

            let mut after = change(before.clone())?;
            if let Some(topic) = topic {
                let partitions =
                    self.metadata.view().topics.get(topic).map_or(0, |known| known.partitions.len());
                self.check_topic_configs(topic, partitions, &before, &mut after).await?;
            }
            if validate_only || (after == before && version.is_some()) {
                return Ok(None);
            }

            // The groups' parent node is no root of the registry, so the first group config creates it.
            if version.is_none() && path.starts_with(path::GROUP_CONFIGS) {
                self.registry.session().create_if_absent(path::GROUP_CONFIGS, b"").await?;
            }

            match self.registry.set_configs(path, &after, version).await {
                Ok(()) => {
                    log_changes(path, &before, &after);
                    return Ok(Some(after));
                }
                Err(RegistryError::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }

        Err(AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "others kept changing these configs; try again"))
    }
}
