//! The requests that describe and change ACLs, client quotas and SCRAM credentials.

pub(super) mod acls;
pub(super) mod alter_user_scram_credentials;
pub(super) mod client_quotas;
pub(super) mod describe_user_scram_credentials;
