//! A server with a client of its HTTP port, open or secured.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use loggos_harness::{DEADLINE, STEADY, Server, binary};
use loggos_trust::keystore::TrustStore;
use serde_json::{Value, json};

pub const PASSWORD: &str = "long-enough-password";
pub const NDJSON: (&str, &str) = ("Content-Type", "application/x-ndjson");
const EVENTS: (&str, &str) = ("Accept", "text/event-stream");

/// A client of one port.
#[derive(Clone)]
pub struct Http {
    pub url: String,
    agent: ureq::Agent,
    pub login: Option<String>,
}

impl Http {
    pub fn at(address: SocketAddr) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        // The server may close a connection whose request it has refused before the body came.
        let config = config.max_idle_connections(0);
        let agent = config.timeout_global(Some(DEADLINE)).build().new_agent();
        Self { url: format!("http://{address}"), agent, login: None }
    }

    fn open(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> (u16, Box<dyn Read>) {
        let request = ureq::http::Request::builder().method(method).uri(format!("{}{path}", self.url));
        let login = self.login.as_deref().map(|login| ("Authorization", login));
        let request = headers
            .iter()
            .copied()
            .chain(login)
            .fold(request, |request, (name, value)| request.header(name, value));
        let response = match method {
            "POST" | "PUT" => self.agent.run(request.body(body).expect("a request")),
            _ => self.agent.run(request.body(()).expect("a request")),
        };
        let response = response.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        (response.status().as_u16(), Box::new(response.into_body().into_reader()))
    }

    /// The status and the body, which is a string unless it is JSON.
    pub fn call(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> (u16, Value) {
        let (status, reader) = self.open(method, path, headers, body.as_ref());
        let text = std::io::read_to_string(reader).expect("a whole body");
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        ok(self.call("GET", path, &[], ""))
    }

    /// The error code of a GET.
    pub fn error(&self, path: &str) -> Value {
        self.call("GET", path, &[], "").1["error_code"].clone()
    }

    /// One series of `/metrics`, with its labels; 0 before it exists.
    pub fn metric(&self, series: &str) -> u64 {
        let page = self.get("/metrics");
        // The space keeps a longer name that begins alike from matching.
        let prefix = format!("{series} ");
        let value = page.as_str().expect("text").lines().find_map(|line| line.strip_prefix(prefix.as_str()));
        value.map_or(0, |value| value.trim().parse::<f64>().expect("a number") as u64)
    }

    /// A v2 produce request.
    pub fn v2(&self, format: &str, topic: &str, body: &Value) -> (u16, Value) {
        let media_type = format!("application/vnd.kafka.{format}.v2+json");
        self.call("POST", &format!("/topics/{topic}"), &[("Content-Type", &media_type)], body.to_string())
    }

    /// Writes each line as a record.
    #[track_caller]
    pub fn lines(&self, topic: &str, partition: usize, lines: &str) {
        ok(self.call("POST", &format!("/topics/{topic}/records?partition={partition}"), &[NDJSON], lines));
    }

    #[track_caller]
    pub fn register(&self, subject: &str, format: &str, schema: &str) -> Value {
        let body = json!({ "schemaType": format, "schema": schema }).to_string();
        ok(self.call("POST", &format!("/subjects/{subject}/versions"), &[], body))
    }

    /// Opens a stream, and reads its first event.
    #[track_caller]
    pub fn events(&self, path: &str, last_id: Option<&str>) -> (Events, Event) {
        let headers: Vec<_> = [EVENTS].into_iter().chain(last_id.map(|id| ("Last-Event-ID", id))).collect();
        let (status, reader) = self.open("GET", path, &headers, &[]);
        assert_eq!(status, 200, "{path}: {:?}", std::io::read_to_string(reader));
        let mut events = Events(BufReader::new(reader));
        let first = events.next().expect("a first event");
        (events, first)
    }
}

#[track_caller]
pub fn ok((status, body): (u16, Value)) -> Value {
    assert_eq!(status, 200, "{body}");
    body
}

/// One field of each element of an array.
pub fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().expect("an array").iter().map(|row| row[field].clone()).collect()
}

#[derive(Debug, Default)]
pub struct Event {
    pub id: String,
    pub name: String,
    pub data: Value,
}

pub struct Events(BufReader<Box<dyn Read>>);

impl Iterator for Events {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        let mut event = Event::default();
        for line in self.0.by_ref().lines().map_while(Result::ok) {
            match line.split_once(": ") {
                Some(("id", id)) => event.id = id.to_owned(),
                Some(("event", name)) => event.name = name.to_owned(),
                Some(("data", data)) => event.data = serde_json::from_str(data).expect("JSON"),
                Some(_) => {}
                None => return Some(event),
            }
        }
        None
    }
}

impl Events {
    /// The next event that is no heartbeat.
    pub fn data(&mut self) -> Event {
        self.find(|event| !event.data.is_null()).expect("another event")
    }
}

/// A server, and a client that may do everything.
pub struct Site {
    pub server: Server,
    pub http: Http,
}

impl Site {
    pub fn open(extra: &[&str]) -> Self {
        Self::of(Server::start(&[&STEADY, extra].concat()))
    }

    pub fn of(server: Server) -> Self {
        Self { http: Http::at(server.addresses().http), server }
    }

    pub fn secured(extra: &[&str]) -> Self {
        let mut site = Self::of(Server::secured(extra));
        site.http = site.user("admin", "--admin");
        site
    }

    /// Creates a user of a secured server.
    pub fn user(&self, name: &str, grants: &str) -> Http {
        self.user_with_timeout(name, grants, DEADLINE)
    }

    pub fn user_with_timeout(&self, name: &str, grants: &str, timeout: Duration) -> Http {
        let dir = tempfile::tempdir().expect("a directory");
        let [password, output] =
            ["password", "output"].map(|file| dir.path().join(file).display().to_string());
        std::fs::write(&password, PASSWORD).expect("a file");
        self.run(&format!("user create {name} --password-file {password} --output {output} {grants}"));
        let authority = self.server.ca_file().display().to_string();
        let store = TrustStore::from_config(&|key| (key == "ssl.ca.location").then(|| authority.clone()));
        let roots = store.expect("a setting").expect("a store").certificates().expect("certificates");
        Http {
            url: format!("https://{}", self.server.addresses().http),
            agent: loggos_trust::https::agent(&roots, timeout),
            login: Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{PASSWORD}")))),
        }
    }

    /// Runs a command of `loggos` against the server, with `input` on stdin.
    pub fn tool(&self, line: &str, input: impl AsRef<[u8]>) -> Output {
        let mut command = Command::new(binary());
        command.args(line.split_whitespace()).args(["--bootstrap", &self.server.bootstrap()]);
        if self.server.arguments().iter().any(|flag| flag == "--secure") {
            command.arg("--data-dir").arg(self.server.data_dir());
        }
        piped(&mut command, input.as_ref())
    }

    /// The stdout of a command that must succeed.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        let output = self.tool(line, "");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

pub fn piped(command: &mut Command, input: &[u8]) -> Output {
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the command starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    std::thread::scope(|scope| {
        // A command that fails early does not read it.
        scope.spawn(move || drop(stdin.write_all(input)));
        child.wait_with_output().expect("its output")
    })
}
