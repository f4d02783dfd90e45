//! The broker configs of authorization, quotas and auditing, checked before the broker joins its cluster.

use std::time::Duration;

use loggos_trust::{Mode, Trust};

use super::audit::AuditScope;
use super::authorizer::{AuthorizerConfig, SuperUsersError};
use super::identity::Principal;
use crate::listeners::ListenerSpec;
use loggos_config::BrokerConfig;

#[derive(Clone)]
pub struct SecurityConfig {
    pub(super) policy: AuthorizerConfig,
    pub(super) has_authorizer: bool,
    pub(super) quota_window: Duration,
    pub(super) audit_level: AuditScope,
    /// Whether the broker has a listener without a configured protocol. Such a listener accepts plaintext for
    /// now, but its clients will need TLS once the operator makes security required.
    pub(super) has_default_listener: bool,
}

impl SecurityConfig {
    pub fn read(
        configs: &BrokerConfig,
        listeners: &[ListenerSpec],
        trust: &Trust,
    ) -> Result<Self, SuperUsersError> {
        let policy = AuthorizerConfig::new(&configs.super_users, configs.allow_everyone_if_no_acl_found)?;
        if trust.mode() != Mode::Local && policy.is_super_user(Principal::Guest.name()) {
            return Err(SuperUsersError::Anonymous);
        }

        let has_authorizer = !configs.authorizer_class_name.is_empty();
        let seconds = configs.quota_window_num * configs.quota_window_size_seconds;
        Ok(Self {
            policy,
            has_authorizer,
            quota_window: Duration::from_secs(seconds),
            audit_level: AuditScope::new(configs.loggos_audit, has_authorizer),
            has_default_listener: listeners.iter().any(|listener| listener.protocol.is_none()),
        })
    }
}
