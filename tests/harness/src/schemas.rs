//! A bare client of the schema registry, which keeps its connections.

use std::net::SocketAddr;

use loggos_trust::keystore::TrustStore;
use serde_json::{Value, json};

use crate::server::Server;
use crate::wait::DEADLINE;

/// The schema registry of one server.
#[derive(Clone)]
pub struct Schemas {
    /// With the login, if there is one.
    pub url: String,
    agent: ureq::Agent,
}

/// An Avro record with these fields, each an `int` with a default.
pub fn record(name: &str, fields: impl IntoIterator<Item = impl ToString>) -> String {
    let field = |name: String| format!(r#"{{"name":"{name}","type":"int","default":0}}"#);
    let fields: Vec<String> = fields.into_iter().map(|name| field(name.to_string())).collect();
    format!(r#"{{"type":"record","name":"{name}","fields":[{}]}}"#, fields.join(","))
}

impl Schemas {
    /// On a server's HTTP port.
    pub fn of(server: &Server) -> Self {
        Self::at(server.addresses().http)
    }

    /// On any port.
    pub fn at(address: SocketAddr) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        Self {
            url: format!("http://{address}"),
            agent: config.timeout_global(Some(DEADLINE)).build().new_agent(),
        }
    }

    /// On a secured server; `login` is `USER:PASSWORD@`, or empty.
    pub fn secured(server: &Server, login: &str) -> Self {
        let file = server.ca_file().display().to_string();
        let store = TrustStore::from_config(&|key| (key == "ssl.ca.location").then(|| file.clone()));
        let roots = store.expect("a setting").expect("a store").certificates().expect("certificates");
        Self {
            url: format!("https://{login}{}", server.addresses().http),
            agent: loggos_trust::https::agent(&roots, DEADLINE),
        }
    }

    /// Sends `line`, such as `GET /subjects`, with a body unless that is null. Returns the status, which is 0
    /// without a response, and the JSON or else the text.
    pub fn send(&self, line: &str, body: Value) -> (u16, Value) {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let request = ureq::http::Request::builder().method(method).uri(format!("{}{path}", self.url));
        // A v2 produce request names the format of its records.
        let request = match body.get("value_schema") {
            Some(_) => request.header("Content-Type", "application/vnd.kafka.avro.v2+json"),
            None => request,
        };
        let response = match body {
            Value::Null => self.agent.run(request.body(()).expect("a request")),
            body => self.agent.run(request.body(body.to_string()).expect("a request")),
        };
        let read = response
            .and_then(|mut response| Ok((response.status().as_u16(), response.body_mut().read_to_string()?)));
        let (status, text) = read.unwrap_or_else(|error| (0, error.to_string()));
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    /// The response to a request that must succeed.
    #[track_caller]
    pub fn ok(&self, line: &str, body: Value) -> Value {
        let (status, response) = self.send(line, body);
        assert_eq!(status, 200, "{line}: {response}");
        response
    }

    /// The same for a `GET`.
    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), Value::Null)
    }

    /// The message of a request that must fail with this error code.
    #[track_caller]
    pub fn fails(&self, code: u32, line: &str, body: Value) -> String {
        let (status, response) = self.send(line, body);
        assert_eq!(response["error_code"], code, "{line}: {status} {response}");
        assert!(code.to_string().starts_with(&status.to_string()), "{line}: {status} {response}");
        response["message"].as_str().expect("a message").to_owned()
    }

    /// Registers an Avro schema, and returns its id.
    #[track_caller]
    pub fn register(&self, subject: &str, schema: &str) -> i64 {
        let response = self.ok(&format!("POST /subjects/{subject}/versions"), json!({ "schema": schema }));
        response["id"].as_i64().expect("an id")
    }
}
