//! The security policy of a cluster: its mode and its secret.
//!
//! In the registry a policy is sealed under each secret that it trusts. So only servers can write one, even in an open
//! cluster, and a server that has the previous secret learns the current one from it.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::sealing;
use super::secret::ClusterSecret;

const PURPOSE: &str = "policy";

/// What a cluster demands of its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Only this machine can connect. There is no secret.
    #[default]
    Local,
    /// Anybody may connect. TLS and logins are optional.
    Open,
    /// Clients need TLS and a login.
    Required,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Local => "local",
            Self::Open => "open",
            Self::Required => "required",
        })
    }
}

/// A cluster's mode and secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Counts the changes. A server never returns to a lower epoch.
    pub epoch: u64,
    /// `Open` or `Required`.
    pub mode: Mode,
    /// The secret.
    pub secret: ClusterSecret,
}

#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    /// For readers without the secret. It proves nothing.
    mode: Mode,
    sealed: Vec<String>,
}

impl Policy {
    /// The unencrypted form.
    pub fn encode(&self) -> Zeroizing<Vec<u8>> {
        let is_required = u8::from(self.mode == Mode::Required);
        Zeroizing::new(
            [&[is_required][..], &self.epoch.to_be_bytes(), self.secret.to_text().as_bytes()].concat(),
        )
    }

    /// Reads the unencrypted form.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (is_required, rest) = bytes.split_first()?;
        let (epoch, secret) = rest.split_first_chunk()?;
        let mode = if *is_required == 0 { Mode::Open } else { Mode::Required };
        Some(Self { epoch: u64::from_be_bytes(*epoch), mode, secret: ClusterSecret::parse(secret).ok()? })
    }

    /// The record for the registry.
    pub fn seal(&self) -> Vec<u8> {
        let seal = |key| BASE64.encode(sealing::seal(&key, "", &self.encode()));
        let sealed = self.secret.derived(PURPOSE).into_iter().map(seal).collect();
        serde_json::to_vec(&Record { version: 1, mode: self.mode, sealed }).expect("a record is valid JSON")
    }

    /// Reads a record; `None` unless it is sealed under the current key of `secret`.
    pub fn open(record: &[u8], secret: &ClusterSecret) -> Option<Self> {
        let record: Record = serde_json::from_slice(record).ok()?;
        let key = &secret.derived(PURPOSE)[0];
        record
            .sealed
            .iter()
            .find_map(|text| Self::decode(&sealing::open(key, "", &BASE64.decode(text).ok()?)?))
    }

    /// The mode that a record claims, unverified.
    pub fn claimed_mode(record: &[u8]) -> Option<Mode> {
        serde_json::from_slice(record).ok().map(|record: Record| record.mode)
    }

    /// This policy with only a witness's part of the secret.
    pub fn for_witness(&self) -> Self {
        Self { secret: self.secret.for_witness(), ..*self }
    }
}
