//! A user of the coordinator's port. Its node is wrapped as a whole, so only servers can read or forge it.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use serde::{Deserialize, Serialize};

use super::secret::ClusterSecret;
use crate::sasl::digest_md5::{REALM, password_hash};

/// The credentials of a ZooKeeper client, and the subtrees that it may use.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RegistryUser {
    /// The subtrees that the user may read.
    pub read: Vec<String>,
    /// The subtrees that the user may read and change.
    pub write: Vec<String>,
    /// The DIGEST-MD5 hash of the user's password, if it has one.
    pub password_hash: Option<[u8; 16]>,
    /// Certificates that were issued earlier are rejected. In seconds since 1970.
    pub not_before: i64,
    /// Whether its certificate says that it is a registry user's. Older versions didn't mark that.
    #[serde(default)]
    pub is_certificate_marked: bool,
}

impl RegistryUser {
    /// Sets the password of the user `name`.
    pub fn set_password(&mut self, name: &str, password: &str) {
        self.password_hash = Some(password_hash(name, REALM, password));
    }

    /// Checks the password of the user `name`.
    pub fn has_password(&self, name: &str, password: &str) -> bool {
        let given = password_hash(name, REALM, password);
        self.password_hash.is_some_and(|own| verify_slices_are_equal(&own, &given).is_ok())
    }

    /// When it was given a certificate that doesn't say which kind of user it is for, if it logs in with one.
    pub fn unmarked_since(&self) -> Option<i64> {
        (self.password_hash.is_none() && !self.is_certificate_marked).then_some(self.not_before)
    }

    /// The data of its node at `path`.
    pub fn seal(&self, secret: &ClusterSecret, path: &str) -> Vec<u8> {
        secret.wrap(path, &serde_json::to_vec(self).expect("a user is valid JSON")).into_bytes()
    }

    /// Reads the data of the node at `path`.
    pub fn open(data: &[u8], secret: &ClusterSecret, path: &str) -> Option<Self> {
        serde_json::from_slice(&secret.unwrap(path, std::str::from_utf8(data).ok()?)?).ok()
    }
}
