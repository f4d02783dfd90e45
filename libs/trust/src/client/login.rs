//! A client's SASL credentials, and its side of the exchange. The caller carries the messages.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use loggos_boxed::boxed;

use super::token::{TokenError, TokenSource};
use crate::password::Password;
use crate::sasl::{self, Mechanism, SaslError, bearer, plain, scram};

/// A SASL mechanism with its credentials.
#[derive(Clone, Debug)]
pub struct Sasl {
    mechanism: Mechanism,
    proof: Proof,
}

#[derive(Clone, Debug)]
enum Proof {
    Password { user: String, password: Password },
    Token { source: TokenSource, extensions: Vec<(String, String)> },
}

impl Sasl {
    /// SCRAM-SHA-512.
    pub fn scram_sha_512(user: &str, password: &str) -> Self {
        Self::with_password(Mechanism::ScramSha512, user, password)
    }

    /// SCRAM-SHA-256.
    pub fn scram_sha_256(user: &str, password: &str) -> Self {
        Self::with_password(Mechanism::ScramSha256, user, password)
    }

    /// PLAIN, which sends the password itself and so belongs on TLS.
    pub fn plain(user: &str, password: &str) -> Self {
        Self::with_password(Mechanism::Plain, user, password)
    }

    /// OAUTHBEARER with a token that is never renewed.
    pub fn bearer(token: &str) -> Self {
        Self::with_token(TokenSource::Fixed(token.into()), Vec::new())
    }

    pub(super) fn with_password(mechanism: Mechanism, user: &str, password: &str) -> Self {
        Self { mechanism, proof: Proof::Password { user: user.to_owned(), password: password.into() } }
    }

    pub(super) const fn with_token(source: TokenSource, extensions: Vec<(String, String)>) -> Self {
        Self { mechanism: Mechanism::OAuthBearer, proof: Proof::Token { source, extensions } }
    }

    /// The mechanism.
    pub const fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// The user's name, unless a token carries it.
    pub fn user(&self) -> Option<&str> {
        match &self.proof {
            Proof::Password { user, .. } => Some(user),
            Proof::Token { .. } => None,
        }
    }

    /// Waits for the lookup of the token issuer's name, if the next login has to wait for that issuer. The
    /// login then finds the result, or reports the failure.
    #[doc(hidden)]
    #[boxed]
    pub async fn await_issuer_lookup(&self, timeout: Duration) {
        if let Proof::Token { source: TokenSource::Endpoint(endpoint), .. } = &self.proof {
            endpoint.await_lookup(timeout).await;
        }
    }

    /// Begins an exchange, and returns its first message.
    ///
    /// # Errors
    /// No token is available.
    #[boxed]
    pub async fn begin(&self) -> Result<(Exchange, Vec<u8>), TokenError> {
        let (state, first) = match (&self.proof, self.mechanism.scram()) {
            (Proof::Password { user, password }, Some(hash)) => {
                let client = scram::Client::new(hash, user, password.expose(), &sasl::nonce());
                let first = client.first();
                (SaslStep::ScramFirst(client), first)
            }
            (Proof::Password { user, password }, None) => {
                (SaslStep::Done, plain::message(user, password.expose()))
            }
            (Proof::Token { source, extensions }, _) => {
                let token = source.token().await?;
                (SaslStep::Bearer(source.clone()), bearer::message(token.expose(), extensions))
            }
        };
        Ok((Exchange(state), first))
    }

    /// The credentials as an HTTP `Authorization` header; errors as [`begin`](Self::begin).
    #[boxed]
    pub async fn http_authorization(&self) -> Result<Password, TokenError> {
        Ok(Password::from(match &self.proof {
            Proof::Password { user, password } => {
                format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{}", password.expose())))
            }
            Proof::Token { source, .. } => {
                format!("Bearer {}", source.token().await?.expose())
            }
        }))
    }
}

/// A login in progress.
pub struct Exchange(SaslStep);

enum SaslStep {
    ScramFirst(scram::Client),
    ScramFinal(scram::Client),
    Bearer(TokenSource),
    BearerRejected,
    Done,
}

impl Exchange {
    /// Takes the server's message, and returns the next one to send, or `None` once the login is complete.
    ///
    /// # Errors
    /// The message is malformed, or the server does not prove that it knows the credential.
    pub fn step(&mut self, challenge: &[u8]) -> Result<Option<Vec<u8>>, SaslError> {
        match std::mem::replace(&mut self.0, SaslStep::Done) {
            SaslStep::ScramFirst(mut client) => {
                let proof = client.prove(challenge)?;
                self.0 = SaslStep::ScramFinal(client);
                Ok(Some(proof))
            }
            SaslStep::ScramFinal(client) => client.verify(challenge).map(|()| None),
            // A server accepts a token with an empty message, so any other is a rejection (RFC 7628).
            SaslStep::Bearer(source) if !challenge.is_empty() => {
                source.rejected();
                self.0 = SaslStep::BearerRejected;
                Ok(Some(bearer::ACKNOWLEDGE.to_vec()))
            }
            SaslStep::BearerRejected => Err(SaslError::TokenRefused),
            SaslStep::Bearer(_) | SaslStep::Done => Ok(None),
        }
    }
}
