//! A server with a secret, its administrator, and users that log in by certificate.

use loggos_client::admin::Admin;
use loggos_client::{Cluster, ClusterConfig, Connection, Security};
use loggos_harness::{DEADLINE, STEADY, Server, loggos_ok};
use loggos_protocol::acl::{Acl, ResourcePattern};
use loggos_protocol::kafka::KafkaRequest;
use serde_json::Value;
use tokio::time::Instant;

use crate::support::scratch::Scratch;

pub struct Fixture {
    pub server: Server,
    pub admin: Admin,
    pub scratch: Scratch,
}

impl Fixture {
    pub fn new(server: Server) -> Self {
        let config = ClusterConfig { bootstrap: vec![server.bootstrap()], ..ClusterConfig::default() };
        let cluster = Cluster::with_security(config, Security::tls(server.credentials().client_config()));
        Self { server, admin: Admin::new(cluster), scratch: Scratch::new() }
    }

    /// A second broker of the cluster.
    pub fn add_broker(&self) -> Server {
        let coordinator = self.server.addresses().coordinator.expect("a combined server").to_string();
        Server::start(
            &[&["--coordinator", &coordinator, "--secret", &self.server.secret_file()], &STEADY[..]].concat(),
        )
    }

    /// Runs a tool as the server.
    #[track_caller]
    pub fn run(&self, line: &str, code: i32, words: &[&str]) {
        self.scratch.run(&format!("{line} --data-dir {}", self.server.data_dir().display()), code, words);
    }

    /// The same, for its output.
    pub fn output(&self, line: &str) -> String {
        let data_dir = self.server.data_dir().display().to_string();
        loggos_ok(&line.split(' ').chain(["--data-dir", &data_dir]).collect::<Vec<_>>())
    }

    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.output(&format!("{line} --json"))).expect("JSON")
    }

    pub async fn allow(&self, user: &str, rules: &str) {
        self.admin.create_acls(&acls(user, rules)).await.expect("ACLs are created");
    }

    /// TLS, with the certificate of `user` if there is one.
    pub fn security(&self, user: Option<&str>) -> Security {
        let mut text =
            format!("security.protocol=SSL\nssl.truststore.location={}\n", self.server.ca_file().display());
        if let Some(user) = user {
            let issued = self.server.credentials().authority().issue_client(user).expect("a certificate");
            let file = format!("{user}.pem");
            self.scratch.write(&file, format!("{}{}", issued.key_pem.as_str(), issued.chain_pem));
            text += &format!("ssl.keystore.location={}\n", self.scratch.path(&file).display());
        }
        // A client follows changes of its file, so users can't share one.
        let file = format!("{}.properties", user.unwrap_or("anonymous"));
        self.scratch.write(&file, text);
        Security::from_file(self.scratch.path(&file).as_path()).expect("a valid file")
    }

    pub async fn login(&self, user: &str) -> Connection {
        connect(&self.server, &self.security(Some(user))).await
    }
}

pub async fn connect(server: &Server, security: &Security) -> Connection {
    Connection::open_with_security(&server.bootstrap(), "app", security, Instant::now() + DEADLINE)
        .await
        .expect("a connection")
}

pub async fn call<T: KafkaRequest>(connection: &Connection, version: i16, request: &T) -> T::Response {
    connection.call_at(request, version, DEADLINE).await.expect("a response")
}

/// ACLs that allow rules such as `read topic a*, alter cluster`. Without a name, a rule is for all names.
pub fn acls(user: &str, rules: &str) -> Vec<Acl> {
    let acl = |rule: &str| {
        let words: Vec<&str> = rule.split_whitespace().collect();
        let pattern = match words[1] {
            "cluster" => ResourcePattern::cluster(),
            other => ResourcePattern::parse(other.parse().expect("a type"), words.get(2).unwrap_or(&"*")),
        };
        Acl::allow(&format!("User:{user}"), words[0].parse().expect("an operation"), pattern)
    };
    rules.split_terminator(',').map(acl).collect()
}
