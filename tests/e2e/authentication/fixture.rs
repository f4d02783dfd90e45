//! Servers with configs, clients that log in step by step, and external programs.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use loggos_client::connection::Connection;
use loggos_client::{ClientError, Security};
use loggos_harness::wire::{Client, text};
use loggos_harness::{DEADLINE, STEADY, Server};
use loggos_protocol::kafka::KafkaRequest;
use loggos_protocol::kafka::messages::*;
use loggos_trust::sasl::scram::Hash;

/// A plain listener for the test's own administration, and one that requires a login.
pub const WITH_SASL: &str = "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0";

/// The options for these configs.
pub fn set<'a>(configs: &[&'a str]) -> Vec<&'a str> {
    configs.iter().flat_map(|config| ["--set", config]).chain(STEADY).collect()
}

/// Starts a combined server as broker 1.
pub fn first_broker(extra: &[&str]) -> Server {
    Server::start(&[&["--broker-id", "1"], extra].concat())
}

/// Starts broker 2 of this server's cluster.
pub fn second_broker(first: &Server, extra: &[&str]) -> Server {
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    Server::start(&[&["--broker-id", "2", "--coordinator", &coordinator], extra].concat())
}

pub fn listener(server: &Server, name: &str) -> SocketAddr {
    let file = std::fs::read(server.data_dir().join("addresses.json")).expect("it is up");
    let addresses: serde_json::Value = serde_json::from_slice(&file).expect("JSON");
    serde_json::from_value(addresses["listeners"][name].clone()).expect("an address")
}

pub fn connect(server: &Server, name: &str) -> Client {
    Client::try_connect(listener(server, name), DEADLINE).expect("it listens")
}

pub fn handshake(client: &mut Client, mechanism: &str, version: i16) -> i16 {
    client.call(version, &SaslHandshakeRequest::default().with_mechanism(text(mechanism))).error_code
}

pub fn authenticate(client: &mut Client, message: impl Into<Bytes>) -> SaslAuthenticateResponse {
    client.call(2, &SaslAuthenticateRequest::default().with_auth_bytes(message.into()))
}

/// Whether the broker serves this client's Metadata request.
pub fn is_served(client: &mut Client) -> bool {
    client.try_call(9, &MetadataRequest::default()).is_ok_and(|response| response.cluster_id.is_some())
}

pub fn delete_user(user: &str) -> AlterUserScramCredentialsRequest {
    let deletion =
        alter_user_scram_credentials_request::ScramCredentialDeletion::default().with_name(text(user));
    let deletions = Hash::ALL.map(|hash| deletion.clone().with_mechanism(hash.code()));
    AlterUserScramCredentialsRequest::default().with_deletions(deletions.into())
}

/// A blocking connection of the Rust client.
pub struct Secured {
    connection: Connection,
    runtime: tokio::runtime::Runtime,
}

impl Secured {
    pub fn open(address: SocketAddr, security: &Security) -> Result<Self, ClientError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (address, deadline) = (address.to_string(), tokio::time::Instant::now() + DEADLINE);
        let connection =
            runtime.block_on(Connection::open_with_security(&address, "broker-9", security, deadline))?;
        Ok(Self { connection, runtime })
    }

    /// With the cluster's secret.
    pub fn as_server(server: &Server) -> Self {
        Self::open(server.addresses().kafka, &Security::tls(server.credentials().client_config()))
            .expect("accepted")
    }

    pub fn call<T: KafkaRequest>(&self, request: &T) -> Result<T::Response, ClientError> {
        self.runtime.block_on(self.connection.call(request, DEADLINE))
    }

    /// Whether it may describe the cluster's users.
    pub fn is_administrator(&self) -> bool {
        self.call(&DescribeUserScramCredentialsRequest::default())
            .is_ok_and(|response| response.error_code == 0)
    }
}

/// Runs a shell script in a directory, and returns its stdout and stderr.
pub fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().expect("a shell");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}
