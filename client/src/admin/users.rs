//! Users and their SCRAM credentials. A password never leaves the client; brokers get a salted hash.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use loggos_protocol::kafka::messages::describe_user_scram_credentials_response::DescribeUserScramCredentialsResult;
use loggos_protocol::kafka::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use loggos_trust::sasl::nonce;
use loggos_trust::sasl::scram::{Hash, ITERATIONS};

use super::Admin;
use crate::error::ClientError;
use crate::wire::wire_text;

impl Admin {
    /// The users that have a password, each with the names of its mechanisms.
    #[boxed]
    pub async fn list_users(&self) -> Result<BTreeMap<String, Vec<&'static str>>, ClientError> {
        let request = DescribeUserScramCredentialsRequest::default().with_users(None);
        let user = |result: &DescribeUserScramCredentialsResult| {
            let hashes = result.credential_infos.iter().filter_map(|info| Hash::from_code(info.mechanism));
            (result.user.to_string(), hashes.map(|hash| hash.mechanism().name()).collect())
        };
        Ok(self.call("listing users", &request, error_of!()).await?.results.iter().map(user).collect())
    }

    /// Creates a user or changes its password, for SCRAM-SHA-256 and SCRAM-SHA-512.
    ///
    /// # Errors
    /// `Refused`, `Unreachable`. One mechanism may have the new password then; call it again.
    #[boxed]
    pub async fn set_password(&self, user: &str, password: &str) -> Result<(), ClientError> {
        let iterations = *ITERATIONS.start();
        // Kafka rejects a request that names a user twice.
        for hash in Hash::ALL {
            let salt = nonce().into_bytes();
            let upsertion = ScramCredentialUpsertion::default()
                .with_name(wire_text(user))
                .with_mechanism(hash.code())
                .with_iterations(iterations.cast_signed())
                .with_salted_password(hash.salted_password(password, &salt, iterations).into())
                .with_salt(salt.into());
            let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
            self.alter_user(user, request).await?;
        }
        Ok(())
    }

    /// Deletes a user's credentials, but not its ACLs. Returns whether it had any.
    #[boxed]
    pub async fn delete_user(&self, user: &str) -> Result<bool, ClientError> {
        let mut existed = false;
        for hash in Hash::ALL {
            let deletion =
                ScramCredentialDeletion::default().with_name(wire_text(user)).with_mechanism(hash.code());
            let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
            match self.alter_user(user, request).await {
                Ok(()) => existed = true,
                Err(error) if error.code() == Some(ErrorCode::RESOURCE_NOT_FOUND) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(existed)
    }

    /// For a caller that chooses the salt.
    #[doc(hidden)]
    #[boxed]
    pub async fn alter_user(
        &self,
        user: &str,
        request: AlterUserScramCredentialsRequest,
    ) -> Result<(), ClientError> {
        self.call(&format!("changing user '{user}'"), &request, error_of!(results)).await.map(drop)
    }
}
