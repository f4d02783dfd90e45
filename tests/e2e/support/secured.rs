//! Servers that require TLS and a login.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_trust::{AUTHORITY_FILE, Credentials, SECRET_FILE};

use crate::support::process::{STEADY, Server, binary, eventually, loggos, loggos_ok};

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

/// Waits until `loggos security` lists so many coordination servers and brokers as ready.
pub fn wait_until_ready(data_dir: &Path, count: usize) {
    eventually("all servers are ready", || {
        std::thread::sleep(Duration::from_millis(200));
        let status = loggos(&["security", "--data-dir", &data_dir.to_string_lossy()]).stdout;
        String::from_utf8_lossy(&status).lines().filter(|line| line.ends_with(" ready")).count() == count
    });
}

/// A `loggos produce` with a user's file, which writes a number every 20 ms.
pub struct Traffic {
    topic: &'static str,
    producer: Child,
    stop: mpsc::Sender<()>,
    feeder: JoinHandle<usize>,
}

/// The numbers that were acknowledged.
pub struct Acknowledged {
    topic: &'static str,
    count: usize,
}

impl Traffic {
    pub fn start(topic: &'static str, client_config: &Path) -> Self {
        let mut command = Command::new(binary());
        command.args(["produce", topic, "--client-config"]).arg(client_config);
        let mut producer = command.stdin(Stdio::piped()).spawn().expect("the binary starts");
        let (mut input, (stop, stopped)) = (producer.stdin.take().expect("a pipe"), mpsc::channel());
        let feeder = std::thread::spawn(move || {
            let goes_on = |_: &usize| {
                stopped.recv_timeout(Duration::from_millis(20)) == Err(mpsc::RecvTimeoutError::Timeout)
            };
            (0..)
                .take_while(goes_on)
                .inspect(|number| writeln!(input, "{number}").expect("the producer lives"))
                .count()
        });
        Self { topic, producer, stop, feeder }
    }

    /// Ends the input. The producer must have written all of it.
    pub fn stop(mut self) -> Acknowledged {
        drop(self.stop);
        let count = self.feeder.join().expect("the producer has read everything");
        assert!(self.producer.wait().expect("our child").success());
        Acknowledged { topic: self.topic, count }
    }
}

impl Acknowledged {
    /// Checks that the topic has each number once.
    pub fn assert_stored(&self, server: &Server) {
        let (count, data_dir) = (self.count.to_string(), server.data_dir().to_string_lossy());
        let read = loggos_ok(&[
            "consume",
            self.topic,
            "--from",
            "beginning",
            "--max",
            &count,
            "--data-dir",
            &data_dir,
        ]);
        let mut read: Vec<usize> = read.lines().map(|line| line.parse().expect("a number")).collect();
        read.sort_unstable();
        assert_eq!(read, Vec::from_iter(0..self.count));
    }
}
