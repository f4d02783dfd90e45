//! The cluster secret: its text format, its rotation, and the keys that are derived from it.
//!
//! Each line is a kind, a colon, and 32 bytes with their CRC-32 in Base64. The first line signs; during a
//! rotation a second one is still trusted. A dropped secret leaves only its wrapping key, so that stored
//! values stay readable.
//!
//! A *replacement* is a rotation away from a secret that others may hold. Its lines are comments to older
//! versions.

use std::collections::BTreeSet;
use std::fmt;
use std::io::Read;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64};
use zeroize::Zeroizing;

use super::error::{SecretError, TrustError};
use super::sealing::{self, Key, derive};
use super::subject::Fingerprint;

const FULL: &str = "loggos-secret-1";
/// 32 bytes in standard Base64, for a Helm template, which can't compute the checksum. It is never written.
const RANDOM: &str = "loggos-random-1";
const WITNESS: &str = "loggos-witness-1";
const RETIRED: &str = "loggos-retired-1";
const SUPERSEDED: &str = "#loggos-superseded-1";
const PINNED: &str = "#loggos-pinned-1";
const REPLACING: &str = "#loggos-replacing-1";
const WRAPPING: &str = "wrapping";
const AUTHORITY: &str = "authority";
/// Each superseded authority lengthens every chain, and TLS libraries limit that length.
const SUPERSEDED_MAX: usize = 3;
/// No more is read of a file that is given as a secret.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The secret that all servers of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    current: Key,
    previous: Option<Key>,
    retired: Vec<Key>,
    /// The seeds of replaced authorities, the newest first. They only cross-sign, for clients that still
    /// trust them.
    superseded: Vec<Key>,
    /// The certificates of those authorities that still count.
    pinned: BTreeSet<Fingerprint>,
    /// Whether others may hold `previous`, so that nothing may be sealed under it.
    is_replacing: bool,
    is_witness: bool,
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl ClusterSecret {
    /// A new random secret.
    pub fn generate() -> Self {
        Self::of(Key::new(sealing::random()))
    }

    const fn of(current: Key) -> Self {
        Self {
            current,
            previous: None,
            retired: Vec::new(),
            superseded: Vec::new(),
            pinned: BTreeSet::new(),
            is_replacing: false,
            is_witness: false,
        }
    }

    /// Reads a secret's file.
    pub fn read(path: &Path) -> Result<Self, TrustError> {
        let mut bytes = Zeroizing::new(Vec::new());
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| TrustError::file(path, error))?;
        Self::parse(&bytes).map_err(|error| TrustError::Secret { path: path.to_owned(), error })
    }

    /// Reads the text format. Empty lines and `#` comments are skipped.
    pub fn parse(bytes: &[u8]) -> Result<Self, SecretError> {
        let text = Zeroizing::new(crate::text::decode(bytes)?);
        let mut active = Vec::new();
        let mut rest = Self::of(Key::default());
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            let key = |text| decode(text).ok_or(SecretError::Corrupt(number));
            match line.split_once(':') {
                Some((kind @ (FULL | WITNESS), text)) => active.push((kind, key(text)?)),
                Some((RANDOM, text)) => {
                    active.push((FULL, decode_random(text).ok_or(SecretError::Corrupt(number))?));
                }
                Some((RETIRED, text)) => rest.retired.push(key(text)?),
                Some((SUPERSEDED, text)) => rest.superseded.push(key(text)?),
                Some((PINNED, text)) => {
                    rest.pinned.insert(Fingerprint(*key(text)?));
                }
                _ if line == REPLACING => rest.is_replacing = true,
                _ if line.is_empty() || line.starts_with('#') => {}
                _ => return Err(SecretError::UnknownLine(number)),
            }
        }

        let (kind, current, previous) = match active.as_slice() {
            [(kind, current)] => (kind, current, None),
            [(kind, current), (same, previous)] if kind == same => (kind, current, Some(previous.clone())),
            [] => return Err(SecretError::Empty),
            _ => return Err(SecretError::Mixed),
        };
        let is_replacing = rest.is_replacing && previous.is_some();
        Ok(Self { current: current.clone(), previous, is_replacing, is_witness: *kind == WITNESS, ..rest })
    }

    /// The text format.
    pub fn to_text(&self) -> Zeroizing<String> {
        let kind = if self.is_witness { WITNESS } else { FULL };
        let keys = (self.active().map(|key| (kind, &**key)))
            .chain(self.retired.iter().map(|key| (RETIRED, &**key)))
            .chain(self.superseded.iter().map(|key| (SUPERSEDED, &**key)))
            .chain(self.pinned.iter().map(|fingerprint| (PINNED, &fingerprint.0)));
        let lines = keys.map(|(kind, key)| format!("{kind}:{}\n", encode(key)));
        Zeroizing::new(lines.chain(self.is_replacing.then(|| format!("{REPLACING}\n"))).collect())
    }

    /// The part that a witness needs. It opens the peer ports and nothing else.
    pub fn for_witness(&self) -> Self {
        if self.is_witness {
            return self.clone();
        }

        let reduce = |key: &Key| derive(&**key, "peers");
        let previous = self.previous.as_ref().map(reduce);
        Self {
            previous,
            is_replacing: self.is_replacing,
            is_witness: true,
            ..Self::of(reduce(&self.current))
        }
    }

    /// Whether this is only a witness's part.
    pub const fn is_witness(&self) -> bool {
        self.is_witness
    }

    /// Whether a previous secret is still trusted.
    pub const fn is_rotating(&self) -> bool {
        self.previous.is_some()
    }

    /// Whether the rotation in progress is a replacement.
    pub const fn is_replacing(&self) -> bool {
        self.is_replacing
    }

    /// Whether clients that trust only the authority of a replaced secret can still connect.
    pub const fn has_superseded(&self) -> bool {
        !self.superseded.is_empty()
    }

    /// The number of policy changes that have made this secret: two for each finished rotation, and one for
    /// a rotation in progress.
    pub(super) fn rotation_steps(&self) -> u64 {
        2 * self.retired.len() as u64 + u64::from(self.is_rotating())
    }

    /// A new secret that still trusts the current one.
    pub fn rotated(&self) -> Self {
        let previous = Some(self.current.clone());
        Self { current: Key::new(sealing::random()), previous, ..self.retire_previous() }
    }

    /// This secret at the end of its rotation: nothing of an earlier authority counts.
    pub fn without_previous(&self) -> Self {
        Self { superseded: Vec::new(), pinned: BTreeSet::new(), ..self.retire_previous() }
    }

    /// The first step of a replacement: a rotation whose new secret only chosen recipients learn.
    pub fn replacing(&self, pinned: BTreeSet<Fingerprint>) -> Self {
        Self { pinned, is_replacing: true, ..self.supersede_previous().rotated() }
    }

    /// The second step: the previous authority still cross-signs, and only its pinned certificates count.
    pub fn supersede_previous(&self) -> Self {
        let mut superseded = self.authority_seeds().0.split_off(1);
        superseded.truncate(SUPERSEDED_MAX);
        Self { superseded, ..self.retire_previous() }
    }

    fn retire_previous(&self) -> Self {
        let mut next = Self { is_replacing: false, ..self.clone() };
        if let Some(previous) = next.previous.take() {
            next.retired.push(derive(&*previous, WRAPPING));
        }
        next
    }

    /// The seeds of all authorities, the newest first, and how many of them are trusted.
    pub(super) fn authority_seeds(&self) -> (Vec<Key>, usize) {
        let trusted = self.derived(AUTHORITY);
        ([trusted.as_slice(), &self.superseded].concat(), trusted.len())
    }

    pub(super) const fn pinned(&self) -> &BTreeSet<Fingerprint> {
        &self.pinned
    }

    /// A description for logs, which reveals nothing.
    pub fn describe(&self) -> String {
        let superseded = self.has_superseded().then(|| {
            format!(
                ", superseded authorities: {}, pinned certificates: {}",
                self.superseded.len(),
                self.pinned.len()
            )
        });
        format!("id {}{}", self.ids().join(", also trusting id "), superseded.unwrap_or_default())
    }

    /// Public names of the trusted secrets, the current one first. A witness has the same.
    pub fn ids(&self) -> Vec<String> {
        self.for_witness().derived("id").iter().map(|key| BASE64.encode(&key[..12])).collect()
    }

    /// The key for the salts of users that don't exist.
    pub fn salt_key(&self) -> [u8; 32] {
        *derive(&*self.current, "salt")
    }

    /// Encrypts a value that is stored in the registry at `path`.
    pub fn wrap(&self, path: &str, plain: &[u8]) -> String {
        BASE64.encode(sealing::seal(&derive(&*self.current, WRAPPING), path, plain))
    }

    /// Decrypts a value that this secret, or an earlier one, has wrapped for `path`.
    pub fn unwrap(&self, path: &str, wrapped: &str) -> Option<Zeroizing<Vec<u8>>> {
        let sealed = BASE64.decode(wrapped).ok()?;
        self.derived(WRAPPING).iter().chain(&self.retired).find_map(|key| sealing::open(key, path, &sealed))
    }

    /// The keys for one purpose: the current one, and during a rotation the previous one.
    pub(super) fn derived(&self, purpose: &str) -> Vec<Key> {
        self.active().map(|key| derive(&**key, purpose)).collect()
    }

    fn active(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.current).chain(&self.previous)
    }
}

fn encode(key: &[u8; 32]) -> String {
    BASE64.encode([&key[..], &crc32fast::hash(key).to_be_bytes()].concat())
}

fn decode(text: &str) -> Option<Key> {
    let bytes = Zeroizing::new(BASE64.decode(text).ok()?);
    let (key, checksum) = bytes.split_first_chunk::<32>()?;
    (checksum == crc32fast::hash(key).to_be_bytes()).then(|| Key::new(*key))
}

fn decode_random(text: &str) -> Option<Key> {
    let bytes = Zeroizing::new(STANDARD.decode(text).ok()?);
    Some(Key::new(bytes.as_slice().try_into().ok()?))
}
