//! A server that requires TLS and a login.

use std::path::{Path, PathBuf};

use loggos_trust::{AUTHORITY_FILE, Credentials, SECRET_FILE};

use crate::binary::loggos;
use crate::server::{STEADY, Server};
use crate::wait::eventually;

impl Server {
    /// Starts one `loggos serve --secure`, with a session that survives a busy machine.
    pub fn secured(extra: &[&str]) -> Self {
        Self::start(&[&["--secure"], &STEADY[..], extra].concat())
    }

    /// The certificate that its clients trust.
    pub fn ca_file(&self) -> PathBuf {
        self.data_dir().join(AUTHORITY_FILE)
    }

    /// The argument of `--secret` for another server of its cluster.
    pub fn secret_file(&self) -> String {
        self.data_dir().join(SECRET_FILE).display().to_string()
    }

    /// The flag with which a tool acts as this server.
    pub fn as_server(&self) -> String {
        format!("--data-dir {}", self.data_dir().display())
    }

    /// A Kafka client config that logs in with the key and certificate in this file.
    pub fn certificate_login(&self, pem: &Path) -> String {
        let (pem, authority) = (pem.display(), self.ca_file());
        format!(
            "bootstrap.servers={}\nsecurity.protocol=SSL\nssl.ca.location={}\nssl.certificate.location={pem}\nssl.key.location={pem}\n",
            self.bootstrap(),
            authority.display()
        )
    }

    /// Waits for an entry of the audit topic that has all these words, and returns all entries.
    pub fn audits(&self, words: &[&str]) -> String {
        let data_dir = self.data_dir().to_string_lossy();
        let mut entries = String::new();
        eventually(&format!("the audit topic says {words:?}"), || {
            let output = loggos(&[
                "consume",
                "__loggos_audit",
                "--from",
                "beginning",
                "--stop-at-end",
                "--data-dir",
                &data_dir,
            ]);
            entries = String::from_utf8_lossy(&output.stdout).into_owned();
            entries.lines().any(|line| words.iter().all(|word| line.contains(word)))
        });
        entries
    }

    /// Its identity and its certificate authority.
    pub fn credentials(&self) -> Credentials {
        Credentials::load(self.secret_file().as_ref()).expect("the server has its secret")
    }
}
