//! A secured server, and a directory with the files of its clients.

use std::fs;
use std::process::{Command, Stdio};

use loggos_client::Security;
use loggos_harness::{Server, have, root};

use super::token_endpoint::{CLIENT_SECRET, TokenEndpoint};
use crate::support::scratch::Scratch;

const PASSWORD: &str = "app-password";

/// A file in tests/interop/security.
pub fn script(name: &str) -> String {
    root().join("tests/interop/security").join(name).display().to_string()
}

/// Runs a program in `dir`. Returns whether it succeeded, and all that it printed.
pub fn run_in(dir: &Scratch, command: &mut Command) -> (bool, String) {
    let output = command.current_dir(dir.path("")).stdin(Stdio::null()).output().expect("it starts");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// A directory with the keys and stores that the script `stores` makes; `None` without OpenSSL.
pub fn stores(flags: &[&str]) -> Option<Scratch> {
    let dir = have("openssl").then(Scratch::new)?;
    let (made, output) = run_in(&dir, Command::new(script("stores")).args(flags));
    assert!(made, "{output}");
    Some(dir)
}

pub struct Fixture {
    pub server: Server,
    /// The server's data directory is `loggos-data` in it, where tools look by themselves.
    pub dir: Scratch,
}

impl Fixture {
    /// Starts the server, with the topic `orders`.
    pub fn start(dir: Scratch, flags: &str) -> Self {
        let flags =
            format!("--secure --session-timeout-ms 20000 --set group.initial.rebalance.delay.ms=0 {flags}");
        let server =
            Server::start_in(&dir.path("loggos-data"), &flags.split_whitespace().collect::<Vec<_>>());
        dir.ok("topic create orders --partitions 1");
        Self { server, dir }
    }

    /// Adds the user `app`, with `app.properties` and `app.conf`.
    pub fn with_app(self) -> Self {
        self.dir.write("password", PASSWORD);
        self.dir
            .ok("user create app --produce orders --consume orders --group app* --transactional-id app* \
             --password-file password --for java,librdkafka");
        self
    }

    /// Adds `oauth.properties` and `oauth.conf` for `app`.
    pub fn with_oauth(self, issuer: &TokenEndpoint) -> Self {
        self.dir.write("client-secret", CLIENT_SECRET);
        self.renew("oauth", &format!("--oauth {} --password-file client-secret", issuer.url));
        self
    }

    /// Writes `STEM.properties` and `STEM.conf` with another login of `app`.
    pub fn renew(&self, stem: &str, flags: &str) {
        self.dir.ok(&format!("user renew app {flags} --output {stem}.properties"));
        self.dir.ok(&format!("user renew app {flags} --output {stem}.conf --for librdkafka"));
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path(name)).expect(name)
    }

    /// Writes `STEM.properties` and `STEM.conf` as edited copies of `app`'s.
    pub fn derive(&self, stem: &str, edit: impl Fn(String) -> String) {
        for extension in ["properties", "conf"] {
            self.dir.write(&format!("{stem}.{extension}"), edit(self.read(&format!("app.{extension}"))));
        }
    }

    /// Adds the files for the other mechanisms, and for the usual mistakes.
    pub fn with_variants(self) -> Self {
        self.derive("scram-256", |text| text.replace("SHA-512", "SHA-256"));
        self.derive("plain", |text| {
            text.replace("SCRAM-SHA-512", "PLAIN").replace("scram.Scram", "plain.Plain")
        });
        self.derive("wrong-password", |text| text.replace(PASSWORD, "another"));
        self.derive("no-tls", |text| text.replace("SASL_SSL", "PLAINTEXT"));
        self.derive("no-login", |text| text.replace("SASL_SSL", "SSL"));
        self.dir.ok("user create no-acl --produce other --for java,librdkafka");
        self
    }

    pub fn security(&self, name: &str) -> Security {
        Security::from_file(self.dir.path(name)).expect(name)
    }

    /// Runs a command with a client config; it must end with `code` and say `words`.
    #[track_caller]
    pub fn run_as(&self, file: &str, line: &str, code: i32, words: &str) {
        self.dir.run(&format!("{line} --client-config {file}"), code, &[words]);
    }
}
