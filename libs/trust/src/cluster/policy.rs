//! The security policy of a cluster: its mode and its secret.
//!
//! In the registry a policy is sealed under each secret that it trusts. So only servers can write one, even
//! in an open cluster, and a server that has the previous secret learns the current one from it.
//!
//! During a replacement that would include former servers. The policy is then sealed under the new secret
//! only, and the key to it is encrypted for each [`Recipient`].

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::exchange_key::ExchangeKey;
use super::sealing::{self, Key};
use super::secret::ClusterSecret;

const PURPOSE: &str = "policy";
/// The context under which the previous secret vouches for an addressed key.
const ADDRESSED: &str = "addressed";
/// The context under which the previous secret vouches for a recipient's public key.
const RECIPIENT: &str = "recipient";
/// The last line of an encoded policy, for [`Policy::was_opened`]. Older versions read it as a comment.
const OPENED: &[u8] = b"#loggos-opened-1\n";
const NEVER_OPENED: &[u8] = b"#loggos-never-opened-1\n";

/// What a cluster demands of its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Only this machine can connect. There is no secret.
    #[default]
    Local,
    /// Any client may connect. TLS and logins are optional.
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
    /// Whether an operator has ever opened the cluster with `loggos security open`. That overrides
    /// `--secure`.
    pub was_opened: bool,
    /// The secret.
    pub secret: ClusterSecret,
}

/// A running process that is to receive a replaced secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recipient {
    /// The public part of the recipient's [`ExchangeKey`].
    pub key: Vec<u8>,
    /// Whether the recipient gets only a witness's part of the secret.
    pub is_witness: bool,
}

#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    /// For readers without the secret. It proves nothing.
    mode: Mode,
    sealed: Vec<String>,
    /// For each recipient, the key that opens one of `sealed`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    addressed: Vec<String>,
    /// Each recipient's public key, sealed under the previous secret. Older versions ignore the list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    recipient_keys: Vec<String>,
}

/// [`Policy::was_opened`] for a policy of 0.9.0 or older, which doesn't record it. Rotations are the only
/// changes of a cluster that has always been open, so any further change was a change of the mode.
pub(super) fn infer_was_opened(epoch: u64, mode: Mode, secret: &ClusterSecret) -> bool {
    mode == Mode::Open && epoch > secret.rotation_steps()
}

impl Policy {
    /// The policy of a cluster that no command has changed yet.
    pub const fn initial(mode: Mode, secret: ClusterSecret) -> Self {
        Self { epoch: 0, mode, was_opened: false, secret }
    }

    /// The unencrypted form.
    pub fn encode(&self) -> Zeroizing<Vec<u8>> {
        let is_required = u8::from(self.mode == Mode::Required);
        let opened = if self.was_opened { OPENED } else { NEVER_OPENED };
        let secret = self.secret.to_text();
        Zeroizing::new([&[is_required][..], &self.epoch.to_be_bytes(), secret.as_bytes(), opened].concat())
    }

    /// Reads the unencrypted form.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (is_required, rest) = bytes.split_first()?;
        let (epoch, text) = rest.split_first_chunk()?;
        let epoch = u64::from_be_bytes(*epoch);
        let mode = if *is_required == 0 { Mode::Open } else { Mode::Required };
        let secret = ClusterSecret::parse(text).ok()?;

        let is_recorded = text.ends_with(OPENED) || text.ends_with(NEVER_OPENED);
        let was_opened =
            if is_recorded { text.ends_with(OPENED) } else { infer_was_opened(epoch, mode, &secret) };
        Some(Self { epoch, mode, was_opened, secret })
    }

    /// The record for the registry.
    pub fn seal(&self) -> Vec<u8> {
        self.seal_for(&[])
    }

    /// The record for the registry. During a replacement, `recipients` are the only holders of the previous
    /// secret that can open it.
    pub fn seal_for(&self, recipients: &[Recipient]) -> Vec<u8> {
        let keys = self.secret.derived(PURPOSE);
        let mut addressed = Vec::new();
        let mut recipient_keys = Vec::new();
        let sealed = if self.secret.is_replacing() {
            // Witnesses get this record too, since servers don't know who requests it.
            let witness = self.for_witness();
            let witness_keys = witness.secret.derived(PURPOSE);
            addressed.extend(recipients.iter().filter_map(|recipient| {
                let keys = if recipient.is_witness { &witness_keys } else { &keys };
                // A replacement always has two keys: the new one, and the previous one. The inner layer hides
                // the new key from former servers; the outer one shows that its sender has the previous
                // secret.
                let encrypted = ExchangeKey::seal(&recipient.key, &*keys[0])?;
                Some(BASE64.encode(sealing::seal(&keys[1], ADDRESSED, &encrypted)))
            }));

            for recipient in recipients {
                recipient_keys.push(BASE64.encode(sealing::seal(&keys[1], RECIPIENT, &recipient.key)));
            }

            vec![self.seal_under(&keys[0]), witness.seal_under(&witness_keys[0])]
        } else {
            keys.iter().map(|key| self.seal_under(key)).collect()
        };

        serde_json::to_vec(&Record { version: 1, mode: self.mode, sealed, addressed, recipient_keys })
            .expect("a record is valid JSON")
    }

    fn seal_under(&self, key: &Key) -> String {
        BASE64.encode(sealing::seal(key, "", &self.encode()))
    }

    /// Reads a record; `None` unless it is sealed under the current key of `secret`.
    pub fn open(record: &[u8], secret: &ClusterSecret) -> Option<Self> {
        Self::open_with(&serde_json::from_slice(record).ok()?, &secret.derived(PURPOSE)[0])
    }

    /// Reads a record that is sealed under the current key of `secret`, or that replaces `secret` and is
    /// addressed to `own`.
    pub fn open_as(record: &[u8], secret: &ClusterSecret, own: &ExchangeKey) -> Option<Self> {
        let record: Record = serde_json::from_slice(record).ok()?;
        let key = &secret.derived(PURPOSE)[0];
        let open_addressed = |text: &String| {
            let new_key = own.open(&sealing::open(key, ADDRESSED, &BASE64.decode(text).ok()?)?)?;
            Self::open_with(&record, &Key::new(new_key.as_slice().try_into().ok()?))
        };
        Self::open_with(&record, key).or_else(|| record.addressed.iter().find_map(open_addressed))
    }

    /// Whether a record is the first step of a replacement of `secret`. Every holder of `secret` can tell,
    /// and nobody else can make such a record.
    pub fn is_replacement_of(record: &[u8], secret: &ClusterSecret) -> bool {
        let Ok(record) = serde_json::from_slice::<Record>(record) else { return false };
        let key = &secret.derived(PURPOSE)[0];
        let mut addressed = record.addressed.iter().filter_map(|text| BASE64.decode(text).ok());
        addressed.any(|sealed| sealing::open(key, ADDRESSED, &sealed).is_some())
    }

    /// Whether a record is the first step of a replacement of `secret`, and lists `public_key` as a
    /// recipient's. A record of an older version lists no keys.
    pub fn is_addressed_to(record: &[u8], secret: &ClusterSecret, public_key: &[u8]) -> bool {
        let Ok(record) = serde_json::from_slice::<Record>(record) else { return false };
        let key = &secret.derived(PURPOSE)[0];
        let open = |text: &String| sealing::open(key, RECIPIENT, &BASE64.decode(text).ok()?);
        record.recipient_keys.iter().filter_map(open).any(|listed| listed.as_slice() == public_key)
    }

    fn open_with(record: &Record, key: &Key) -> Option<Self> {
        let open = |text: &String| Self::decode(&sealing::open(key, "", &BASE64.decode(text).ok()?)?);
        record.sealed.iter().find_map(open)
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
