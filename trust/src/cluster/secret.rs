//! The cluster secret: its text format, its rotation, and the keys that are derived from it.
//!
//! Each line is a kind, a colon, and 32 bytes with their CRC-32 in Base64. The first line signs; during a rotation a
//! second one is still trusted. A dropped secret leaves only its wrapping key, so that stored values stay readable.

use std::fmt;
use std::io::Read;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use zeroize::Zeroizing;

use super::error::TrustError;
use super::sealing::{self, Key, derive};

const FULL: &str = "loggos-secret-1";
const WITNESS: &str = "loggos-witness-1";
const RETIRED: &str = "loggos-retired-1";
const WRAPPING: &str = "wrapping";
/// No more is read of a file that is given as a secret.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The secret that all servers of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    current: Key,
    previous: Option<Key>,
    retired: Vec<Key>,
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
        Self { current: Key::new(sealing::random()), previous: None, retired: Vec::new(), is_witness: false }
    }

    /// Reads a secret's file.
    pub fn read(path: &Path) -> Result<Self, TrustError> {
        let mut bytes = Zeroizing::new(Vec::new());
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| TrustError::file(path, error))?;
        Self::parse(&bytes).map_err(|why| TrustError::file(path, why))
    }

    /// Reads the text format, in UTF-8 or UTF-16. Empty lines and `#` comments are skipped.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = Zeroizing::new(encoding_rs::UTF_8.decode(bytes).0.into_owned());
        let (mut active, mut retired) = (Vec::new(), Vec::new());
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            let key =
                |text| decode(text).ok_or_else(|| format!("line {number} is damaged; copy the secret again"));
            match line.split_once(':') {
                _ if line.is_empty() || line.starts_with('#') => {}
                Some((kind @ (FULL | WITNESS), text)) => active.push((kind, key(text)?)),
                Some((RETIRED, text)) => retired.push(key(text)?),
                _ => {
                    return Err(format!(
                        "line {number} is not a cluster secret; `loggos secret new` makes one"
                    ));
                }
            }
        }
        let (kind, current, previous) = match active.as_slice() {
            [(kind, current)] => (kind, current, None),
            [(kind, current), (same, previous)] if kind == same => (kind, current, Some(previous.clone())),
            [] => return Err("the file holds no secret; `loggos secret new` makes one".to_owned()),
            _ => return Err("the file mixes several secrets; copy it from a server again".to_owned()),
        };
        Ok(Self { current: current.clone(), previous, retired, is_witness: *kind == WITNESS })
    }

    /// The text format.
    pub fn to_text(&self) -> Zeroizing<String> {
        let kind = if self.is_witness { WITNESS } else { FULL };
        let lines = self.active().map(|key| (kind, key)).chain(self.retired.iter().map(|key| (RETIRED, key)));
        Zeroizing::new(lines.map(|(kind, key)| format!("{kind}:{}\n", encode(key))).collect())
    }

    /// The part that a witness needs. It opens the peer ports and nothing else.
    pub fn for_witness(&self) -> Self {
        if self.is_witness {
            return self.clone();
        }
        let reduce = |key: &Key| derive(&**key, "peers");
        let previous = self.previous.as_ref().map(reduce);
        Self { current: reduce(&self.current), previous, retired: Vec::new(), is_witness: true }
    }

    /// Whether this is only a witness's part.
    pub const fn is_witness(&self) -> bool {
        self.is_witness
    }

    /// Whether a previous secret is still trusted.
    pub const fn is_rotating(&self) -> bool {
        self.previous.is_some()
    }

    /// A new secret that still trusts the current one.
    pub fn rotated(&self) -> Self {
        let previous = Some(self.current.clone());
        Self { current: Key::new(sealing::random()), previous, ..self.without_previous() }
    }

    /// This secret at the end of its rotation.
    pub fn without_previous(&self) -> Self {
        let mut next = self.clone();
        next.retired.extend(next.previous.take().map(|key| derive(&*key, WRAPPING)));
        next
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

fn encode(key: &Key) -> String {
    BASE64.encode([&key[..], &crc32fast::hash(&**key).to_be_bytes()].concat())
}

fn decode(text: &str) -> Option<Key> {
    let bytes = Zeroizing::new(BASE64.decode(text).ok()?);
    let (key, checksum) = bytes.split_first_chunk::<32>()?;
    (checksum == crc32fast::hash(key).to_be_bytes()).then(|| Key::new(*key))
}
