//! A client of the console's API.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::{DEADLINE, Process, STEADY, Server, binary};
use loggos_trust::keystore::TrustStore;
use serde_json::{Value, json};

use crate::support::doctor::Kind;

/// Groups count as stuck after two seconds.
pub const QUICK: [&str; 2] =
    ["--set", "loggos.group.stall.ms=2000;loggos.facts.interval.ms=1000;group.initial.rebalance.delay.ms=0"];

/// A server with those settings, and its console.
pub fn start(extra: &[&str]) -> (Server, Api) {
    let server = Server::start(&[&STEADY, &QUICK, extra].concat());
    let api = Api::of(&server);
    (server, api)
}

/// `loggos console` for a cluster.
pub fn standalone(bootstrap: String) -> (Process, Api) {
    let arguments = ["console", "--http-listen", "127.0.0.1:0", "--bootstrap", &bootstrap];
    let mut console = Process::start_watched(Command::new(binary()).args(arguments).stdout(Stdio::piped()));
    let mut lines = BufReader::new(console.stdout.take().expect("a pipe")).lines();
    let greeting = lines.next().and_then(Result::ok).expect("the console prints its address");
    let api = Api {
        url: greeting.trim_start_matches("console at ").trim_end_matches('/').to_owned(),
        bootstrap,
        ca_file: None,
    };
    (console, api)
}

/// A console, and the Kafka address of its cluster.
#[derive(Clone, Default)]
pub struct Api {
    pub url: String,
    pub bootstrap: String,
    pub ca_file: Option<String>,
}

impl Api {
    pub fn of(server: &Server) -> Self {
        Self {
            url: format!("http://{}", server.addresses().http),
            bootstrap: server.bootstrap(),
            ca_file: None,
        }
    }

    /// The status and the body of a GET, or of a POST if there are `params`.
    pub fn request(&self, path: &str, params: Option<Value>) -> (u16, String) {
        let store = TrustStore::from_config(&|key| self.ca_file.clone().filter(|_| key == "ssl.ca.location"));
        let mut agent =
            ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
        if let Some(store) = store.expect("a setting") {
            agent = loggos_trust::https::agent(&store.certificates().expect("certificates"), DEADLINE);
        }
        let url = format!("{}{path}", self.url);
        let response = match params {
            Some(params) => agent.post(url).send(params.to_string()),
            None => agent.get(url).call(),
        };
        let response = response.expect("the console responds");
        (
            response.status().as_u16(),
            std::io::read_to_string(response.into_body().into_reader()).expect("a whole body"),
        )
    }

    #[track_caller]
    pub fn text(&self, path: &str) -> String {
        let (status, body) = self.request(path, None);
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.text(&format!("/api/{path}"))).expect("JSON")
    }

    #[track_caller]
    pub fn post(&self, path: &str, params: Value) -> Value {
        self.expect_status(200, path, params)
    }

    #[track_caller]
    pub fn expect_status(&self, expected: u16, path: &str, params: Value) -> Value {
        let (status, body) = self.request(&format!("/api/{path}"), Some(params));
        assert_eq!(status, expected, "{path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    /// Registers a schema, and returns its id's framing.
    #[track_caller]
    pub fn register(&self, subject: &str, kind: &str, schema: &str) -> Vec<u8> {
        let body = json!({ "schemaType": kind, "schema": schema });
        let (status, body) = self.request(&format!("/subjects/{subject}/versions"), Some(body));
        assert_eq!(status, 200, "{body}");
        let id = serde_json::from_str::<Value>(&body).expect("JSON")["id"].as_i64().expect("an id");
        [&[0][..], &(id as i32).to_be_bytes()].concat()
    }

    /// Polls until the body satisfies `condition`.
    #[track_caller]
    pub fn wait_text(&self, path: &str, condition: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let (status, body) = self.request(path, None);
            if status == 200 && condition(&body) {
                return body;
            }
            assert!(Instant::now() < deadline, "{path} stays at {body:.6000}");
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    #[track_caller]
    pub fn wait(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let parse = |body: &str| serde_json::from_str(body).expect("JSON");
        parse(&self.wait_text(&format!("/api/{path}"), |body| condition(&parse(body))))
    }

    /// Waits for a finding of this kind, with these words.
    #[track_caller]
    pub fn finding(&self, path: &str, kind: Kind, words: &str) -> Value {
        let is_it =
            |one: &&Value| one["reason"] == kind.name() && one["sentence"].to_string().contains(words);
        let find = |model: &Value| model["findings"].as_array()?.iter().find(is_it).cloned();
        find(&self.wait(path, |model| find(model).is_some())).expect("it was found")
    }
}

/// One field of each element of an array.
pub fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().expect("an array").iter().map(|row| row[field].clone()).collect()
}
