//! Servers that require TLS and a login.

use std::path::PathBuf;

use loggos_trust::{AUTHORITY_FILE, Credentials, SECRET_FILE};

use crate::support::process::{STEADY, Server};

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

    /// Its identity and its certificate authority.
    pub fn credentials(&self) -> Credentials {
        Credentials::load(self.secret_file().as_ref()).expect("the server has its secret")
    }
}
