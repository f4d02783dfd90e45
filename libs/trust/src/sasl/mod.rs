//! SASL mechanisms as pure message codecs: the caller supplies nonces, credentials and the transport.

pub mod bearer;
pub mod digest_md5;
pub mod plain;
pub mod scram;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

/// A mechanism of Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// RFC 4616.
    Plain,
    /// RFC 7677.
    ScramSha256,
    /// RFC 5802 with SHA-512.
    ScramSha512,
    /// RFC 7628.
    OAuthBearer,
}

impl Mechanism {
    /// Every mechanism.
    pub const ALL: [Self; 4] = [Self::ScramSha512, Self::ScramSha256, Self::Plain, Self::OAuthBearer];

    /// The mechanism's name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }

    /// The mechanism of this name, in any letter case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
    }

    /// The hash function of a SCRAM mechanism.
    pub const fn scram(self) -> Option<scram::Hash> {
        match self {
            Self::ScramSha256 => Some(scram::Hash::Sha256),
            Self::ScramSha512 => Some(scram::Hash::Sha512),
            Self::Plain | Self::OAuthBearer => None,
        }
    }
}

/// Why an exchange failed. No variant holds any of the peer's bytes, which may be a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
    /// The named part is missing or does not follow the mechanism's grammar.
    #[error("the SASL message has no valid {0}")]
    Malformed(&'static str),
    /// The client requests to act as another user.
    #[error("the authorization id differs from the user name")]
    OtherUser,
    /// The client requires the named feature.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// The client's proof does not match.
    #[error("the password is wrong")]
    WrongProof,
    /// The server's signature does not match.
    #[error("the server could not prove that it knows the user's credential")]
    WrongSignature,
    /// The server has rejected the client's token.
    #[error("the token was refused")]
    TokenRefused,
}

/// 192 random bits as printable text.
///
/// # Panics
/// When the operating system has no random numbers.
pub fn nonce() -> String {
    let mut bytes = [0; 24];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system has random numbers");
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn text(message: &[u8]) -> Result<&str, SaslError> {
    std::str::from_utf8(message).map_err(|_| SaslError::Malformed("UTF-8"))
}

/// Splits the GS2 header (RFC 5801) off a first message; gives the authorization id and the rest.
fn split_header(message: &str) -> Result<(Option<String>, &str), SaslError> {
    let malformed = SaslError::Malformed("header");
    let (binding, rest) = message.split_once(',').ok_or(malformed)?;
    let (id, rest) = rest.split_once(',').ok_or(malformed)?;
    match (binding, id) {
        ("n" | "y", "" | "a=") => Ok((None, rest)),
        ("n" | "y", id) => Ok((Some(unescape(id.strip_prefix("a=").ok_or(malformed)?)?), rest)),
        _ if binding.starts_with("p=") => Err(SaslError::Unsupported("channel binding")),
        _ => Err(malformed),
    }
}

fn unescape(name: &str) -> Result<String, SaslError> {
    let is_escape = |rest: &str| rest.starts_with("2C") || rest.starts_with("3D");
    if name.is_empty() || !name.split('=').skip(1).all(is_escape) {
        return Err(SaslError::Malformed("user name"));
    }
    Ok(name.replace("=2C", ",").replace("=3D", "="))
}
