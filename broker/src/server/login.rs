//! One connection's SASL exchange and session, as a state machine without I/O. The caller performs the
//! machine's actions and passes the results back as events.

use std::time::Instant;

use loggos_protocol::kafka::ErrorCode;
use loggos_trust::password::Password;
use loggos_trust::sasl::scram::{self, ClientFirst, Credential, Hash};
use loggos_trust::sasl::{Mechanism, bearer, plain};

use crate::authentication::{AuthenticationFailure, AuthenticationGrant};

/// An input of the SASL state machine.
pub(super) enum SaslEvent<'a> {
    /// The client sent a SASL message.
    Message(&'a [u8]),
    /// The result of [`SaslAction::LookUp`]. If the user has no SCRAM credential, `credential` is made up and
    /// `is_decoy` is set, so that the exchange doesn't reveal whether the user exists. `nonce` is the
    /// server's SCRAM nonce.
    Found { credential: Credential, is_decoy: bool, nonce: String },
    /// The result of [`SaslAction::CheckPassword`] or [`SaslAction::CheckToken`].
    Checked(Result<AuthenticationGrant, AuthenticationFailure>),
}

/// What the SASL state machine asks its caller to do next.
pub(super) enum SaslAction {
    LookUp {
        user: String,
        hash: Hash,
    },
    CheckPassword {
        user: String,
        password: Password,
    },
    CheckToken(Password),
    /// Send this challenge, and wait for the client's next message.
    Challenge(Vec<u8>),
    /// Send this final message; the client is logged in.
    Succeed(Vec<u8>, AuthenticationGrant),
    /// Send the error and close.
    Fail(AuthenticationFailure),
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    First(Mechanism),
    LookingUp(Hash, ClientFirst),
    Proof(Box<(scram::Server, Result<AuthenticationGrant, AuthenticationFailure>)>),
    CheckingPassword,
    CheckingToken {
        claimed: Option<String>,
    },
    /// The OAUTHBEARER token was rejected, and the client has yet to acknowledge the error.
    Rejected(AuthenticationFailure),
}

/// The SASL state machine of one connection, and the session that it has established.
#[derive(Default)]
pub(super) struct SaslStateMachine {
    stage: Stage,
    /// The mechanism of the first handshake. Re-authentication must use the same mechanism and user.
    mechanism: Option<Mechanism>,
    grant: Option<AuthenticationGrant>,
    is_raw: bool,
}

impl SaslStateMachine {
    /// Handles a SaslHandshake for the mechanism `name`. If the request's `version` is 0, the SASL messages
    /// that follow are raw frames without Kafka headers.
    pub fn handshake(
        &mut self,
        name: &str,
        version: i16,
        offered: &[Mechanism],
    ) -> Result<(), AuthenticationFailure> {
        if !matches!(self.stage, Stage::Idle) {
            return Err(out_of_order());
        }

        let Some(mechanism) = Mechanism::from_name(name).filter(|mechanism| offered.contains(mechanism))
        else {
            let names: Vec<_> = offered.iter().map(|mechanism| mechanism.name()).collect();
            let what =
                format!("it asks for the SASL mechanism '{name:.40}', offered are {}", names.join(", "));
            let remedy = "set sasl.mechanism there; PLAIN and OAUTHBEARER need TLS unless the listener is SASL_PLAINTEXT";
            return Err(
                AuthenticationFailure::new(what, remedy).with_code(ErrorCode::UNSUPPORTED_SASL_MECHANISM)
            );
        };

        let first_mechanism = *self.mechanism.get_or_insert(mechanism);
        if first_mechanism != mechanism {
            return Err(AuthenticationFailure::new(
                "it re-authenticates with another mechanism",
                "let it reconnect instead",
            ));
        }

        self.stage = Stage::First(mechanism);
        self.is_raw = version == 0;
        Ok(())
    }

    pub fn step(&mut self, event: SaslEvent<'_>) -> SaslAction {
        let (stage, action) =
            self.next(event).unwrap_or_else(|failure| (Stage::Idle, SaslAction::Fail(failure)));
        self.stage = stage;
        action
    }

    fn next(&mut self, event: SaslEvent<'_>) -> Result<(Stage, SaslAction), AuthenticationFailure> {
        match (std::mem::take(&mut self.stage), event) {
            (Stage::First(mechanism), SaslEvent::Message(message)) => first(mechanism, message),
            (Stage::LookingUp(hash, first), SaslEvent::Found { credential, is_decoy, nonce }) => {
                let outcome = match is_decoy {
                    true => Err(AuthenticationFailure::unknown_user(first.user(), hash.mechanism())),
                    false => Ok(AuthenticationGrant::by_credential(first.user(), hash, credential.clone())),
                };
                let server = first.challenge(hash, credential, &nonce);
                let challenge = SaslAction::Challenge(server.first());
                Ok((Stage::Proof(Box::new((server, outcome))), challenge))
            }
            (Stage::Proof(pending), SaslEvent::Message(message)) => {
                let (server, outcome) = *pending;
                let signature = server
                    .verify(message)
                    .map_err(|error| AuthenticationFailure::from(error).of(server.user()));
                // For an unknown user, `outcome` is always an error. The proof is still verified, against a
                // made-up credential, so that the timing doesn't reveal whether the user exists.
                self.succeed(outcome?, signature?)
            }
            (Stage::CheckingPassword, SaslEvent::Checked(outcome)) => self.succeed(outcome?, Vec::new()),
            (Stage::CheckingToken { claimed }, SaslEvent::Checked(Ok(grant))) => match claimed {
                Some(user) if grant.user() != Some(&user) => {
                    Err(loggos_trust::sasl::SaslError::OtherUser.into())
                }
                _ => self.succeed(grant, Vec::new()),
            },
            (Stage::CheckingToken { .. }, SaslEvent::Checked(Err(failure))) => {
                Ok((Stage::Rejected(failure), SaslAction::Challenge(bearer::INVALID_TOKEN.into())))
            }
            (Stage::Rejected(failure), _) => Err(failure),
            _ => Err(out_of_order()),
        }
    }

    fn succeed(
        &mut self,
        grant: AuthenticationGrant,
        message: Vec<u8>,
    ) -> Result<(Stage, SaslAction), AuthenticationFailure> {
        if self.grant.as_ref().is_some_and(|before| before.user() != grant.user()) {
            return Err(AuthenticationFailure::new(
                "it re-authenticates as another user",
                "let it reconnect instead",
            ));
        }

        self.grant = Some(grant.clone());
        Ok((Stage::Idle, SaslAction::Succeed(message, grant)))
    }

    /// Makes the SASL session expire at `latest`, unless its OAuth token expires earlier. Returns the
    /// session's expiry, if it has one.
    pub fn limit(&mut self, latest: Option<Instant>) -> Option<Instant> {
        let grant = self.grant.as_mut()?;
        grant.expires = grant.expires.into_iter().chain(latest).min();
        grant.expires
    }

    /// Checks that the client may send requests other than SASL's. `now` is called only if the session has an
    /// expiry.
    ///
    /// A client that has not begun a login passes this check. The caller decides which identity such a client
    /// has.
    #[inline]
    pub fn permits(&self, now: impl FnOnce() -> Instant) -> Result<(), AuthenticationFailure> {
        match (&self.grant, self.mechanism) {
            (None, Some(_)) => Err(out_of_order()),
            (Some(grant), _) if grant.expires.is_some_and(|end| end <= now()) => {
                let remedy = "use a client that re-authenticates (KIP-368), or let it reconnect";
                Err(AuthenticationFailure::new("its SASL session has expired", remedy)
                    .of(grant.user().unwrap_or_default()))
            }
            _ => Ok(()),
        }
    }

    pub const fn mechanism(&self) -> Option<Mechanism> {
        self.mechanism
    }

    /// Whether the next frame is a bare SASL message without a Kafka header, as during a login after
    /// SaslHandshake version 0.
    pub const fn expects_raw(&self) -> bool {
        self.is_raw && !matches!(self.stage, Stage::Idle)
    }
}

fn first(mechanism: Mechanism, message: &[u8]) -> Result<(Stage, SaslAction), AuthenticationFailure> {
    Ok(match mechanism.scram() {
        Some(hash) => {
            let first = ClientFirst::parse(message)?;
            let user = first.user().to_owned();
            (Stage::LookingUp(hash, first), SaslAction::LookUp { user, hash })
        }
        None if mechanism == Mechanism::Plain => {
            let plain::Login { user, password } = plain::parse(message)?;
            (
                Stage::CheckingPassword,
                SaslAction::CheckPassword { user: user.to_owned(), password: password.into() },
            )
        }
        None => {
            let bearer::Login { user, token } = bearer::parse(message)?;
            (Stage::CheckingToken { claimed: user }, SaslAction::CheckToken(token.into()))
        }
    })
}

fn out_of_order() -> AuthenticationFailure {
    let remedy = "a login is SaslHandshake, then SaslAuthenticate; without one, set security.protocol=PLAINTEXT or SSL";
    AuthenticationFailure::new("its SASL requests are out of order", remedy)
        .with_code(ErrorCode::ILLEGAL_SASL_STATE)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HASH: Hash = Hash::Sha256;

    /// Feeds `input` to `login`, and returns the resulting action. `use NAME` is a handshake for that
    /// mechanism, and anything else is a SASL message. Plays a server that accepts only "right" as a password
    /// or token.
    fn send(login: &mut SaslStateMachine, credential: &Credential, input: &[u8]) -> SaslAction {
        if let Some(name) = input.strip_prefix(b"use ") {
            let outcome = login.handshake(str::from_utf8(name).unwrap(), 1, &Mechanism::ALL);
            return outcome.map_or_else(SaslAction::Fail, |()| SaslAction::Challenge(Vec::new()));
        }
        let check = |user: &str, secret: Password| match secret.expose() {
            "right" => {
                SaslEvent::Checked(Ok(AuthenticationGrant::by_credential(user, HASH, credential.clone())))
            }
            _ => SaslEvent::Checked(Err(AuthenticationFailure::new("wrong", ""))),
        };
        let event = match login.step(SaslEvent::Message(input)) {
            SaslAction::LookUp { .. } => {
                SaslEvent::Found { credential: credential.clone(), is_decoy: false, nonce: "s".into() }
            }
            SaslAction::CheckPassword { user, password } => check(&user, password),
            SaslAction::CheckToken(token) => check("ann", token),
            action => return action,
        };
        login.step(event)
    }

    /// Tries every sequence of five handshakes and SASL messages from a client whose password and token are
    /// `secret`, and counts the sequences that end logged in. A sequence continues after a failure, although
    /// a real server would close the connection.
    fn sequences_that_log_in(secret: &str) -> usize {
        let credential = Credential::from_password(HASH, "right", b"abc", 4096);
        let mut client = scram::Client::new(HASH, "ann", secret, "c");
        let inputs = [
            b"use PLAIN".to_vec(),
            b"use SCRAM-SHA-256".to_vec(),
            b"use OAUTHBEARER".to_vec(),
            client.first(),
            client.prove(b"r=cs,s=YWJj,i=4096").unwrap(),
            plain::message("ann", secret),
            bearer::message(secret, &[]),
            bearer::ACKNOWLEDGE.to_vec(),
        ];
        let logs_in = |sequence: &usize| {
            let mut login = SaslStateMachine::default();
            (0..5)
                .for_each(|step| drop(send(&mut login, &credential, &inputs[(sequence >> (3 * step)) % 8])));
            login.grant.is_some() || (login.mechanism.is_some() && login.permits(Instant::now).is_ok())
        };
        (0..8_usize.pow(5)).filter(logs_in).count()
    }

    #[test]
    fn no_sequence_logs_in_without_the_secret() {
        assert_eq!(sequences_that_log_in("wrong"), 0);
        assert_ne!(sequences_that_log_in("right"), 0);
    }

    #[test]
    fn an_expired_session_is_renewed_only_by_the_same_user_and_mechanism() {
        let credential = Credential::decoy(HASH, b"", "", 4096);
        let now = Instant::now();
        for (mechanism, user, is_renewed) in
            [("PLAIN", "ann", true), ("PLAIN", "bob", false), ("OAUTHBEARER", "ann", false)]
        {
            let mut login = SaslStateMachine::default();
            send(&mut login, &credential, b"use PLAIN");
            send(&mut login, &credential, &plain::message("ann", "right"));
            let end = login.limit(Some(now + Duration::from_secs(1))).unwrap();
            assert!(login.permits(|| now).is_ok() && login.permits(|| end).is_err());
            send(&mut login, &credential, format!("use {mechanism}").as_bytes());
            send(&mut login, &credential, &plain::message(user, "right"));
            assert_eq!(login.permits(|| end).is_ok(), is_renewed);
        }
    }
}
