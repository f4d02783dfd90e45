//! `loggos agent` and files, as users meet them. Each test changes files by shell commands and names the
//! records that must have arrived. Tests that run at the same time share one broker.

mod backlog;
mod duplicates;
mod identity;
mod partitions;
mod reports;
mod scale;
mod text;
mod upgrade;

use std::fs;
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use loggos_harness::{DEADLINE, STEADY, Server, eventually, http_get, loggos_ok};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::agent::Agent;
use crate::support::scratch::consume_as_json;

/// A directory of logs, which is the agent's working directory, and a topic.
struct Site {
    agent: Agent,
    server: Arc<Server>,
    dir: TempDir,
    topic: String,
    /// Every record that is expected so far, as `PATH: VALUE`.
    expected: Vec<String>,
}

fn shared_server() -> Arc<Server> {
    static SERVER: Mutex<Weak<Server>> = Mutex::new(Weak::new());
    let mut shared = SERVER.lock().expect("the broker has started");
    let server = shared.upgrade().unwrap_or_else(|| Arc::new(Server::start(&STEADY)));
    *shared = Arc::downgrade(&server);
    server
}

fn header<'a>(record: &'a Value, name: &str) -> Option<&'a str> {
    record["headers"].as_array()?.iter().find(|pair| pair[0] == name)?[1].as_str()
}

impl Site {
    /// One input with this pattern.
    fn new(pattern: &str) -> Self {
        Self::with(&format!("[[files]]\npaths = ['{pattern}']"), &[])
    }

    fn with(config: &str, wrapper: &[&str]) -> Self {
        let (server, dir) = (shared_server(), TempDir::with_prefix("loggos-files-").expect("a directory"));
        let logs = dir.path().join("log");
        fs::create_dir(&logs).expect("a writable directory");
        let topic = format!("files-{}", rand::random::<u64>());
        loggos_ok(&["topic", "create", &topic, "--partitions", "1", "--bootstrap", &server.bootstrap()]);
        let config = format!(
            "linger-ms = 5\n{}",
            config.replacen("[[files]]", &format!("[[files]]\ntopic = '{topic}'"), 1)
        );
        let wrapper = [&["env", "-C", logs.to_str().expect("UTF-8")], wrapper].concat();
        let agent = Agent::configure(dir.path(), &server.bootstrap(), &config, &wrapper);
        Self { agent, server, dir, topic, expected: Vec::new() }
    }

    fn sh(&mut self, script: &str) -> &mut Self {
        let status =
            Command::new("bash").args(["-ec", script]).current_dir(self.dir.path().join("log")).status();
        assert!(status.expect("bash starts").success(), "{script}");
        self
    }

    fn start(&mut self) -> &mut Self {
        self.agent.launch();
        self
    }

    fn stop(&mut self) -> &mut Self {
        self.agent.stop();
        self
    }

    /// Runs `--once`; whether it succeeded, and its log.
    fn try_once(&self) -> (bool, String) {
        let output = self.agent.command().arg("--once").output().expect("the agent starts");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    #[track_caller]
    fn once(&mut self) -> &mut Self {
        let (is_ok, log) = self.try_once();
        assert!(is_ok, "{log}");
        self
    }

    fn records(&self, topic: &str) -> Vec<Value> {
        let text = loggos_ok(&consume_as_json(&self.server.bootstrap(), topic));
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    /// Expects further records under a path.
    fn add(&mut self, path: &str, values: impl IntoIterator<Item = impl std::fmt::Display>) -> &mut Self {
        self.expected.extend(values.into_iter().map(|value| format!("{path}: {value}")));
        self
    }

    /// As `add`; then waits until the topic holds exactly what is expected, in order for each path.
    #[track_caller]
    fn gets(&mut self, path: &str, values: impl IntoIterator<Item = impl std::fmt::Display>) -> &mut Self {
        self.add(path, values);
        let deadline = Instant::now() + DEADLINE;
        let mut records = self.records(&self.topic);
        while records.len() < self.expected.len() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(100));
            records = self.records(&self.topic);
        }
        let show = |record: &Value| {
            format!(
                "{}: {}",
                header(record, "path").expect("a path"),
                record["value"].as_str().expect("text")
            )
        };
        let mut found: Vec<String> = records.iter().map(show).collect();
        for list in [&mut found, &mut self.expected] {
            list.sort_by_cached_key(|line| line.split(':').next().map(str::to_owned));
        }
        let same = found.iter().zip(&self.expected).take_while(|(a, b)| a == b).count();
        let rest = |list: &[String]| list[same..].iter().take(8).cloned().collect::<Vec<_>>();
        assert_eq!(rest(&found), rest(&self.expected), "after {same} right records");
        self
    }

    /// Checks that another run sends nothing again.
    #[track_caller]
    fn ends(&mut self) {
        self.stop().once().gets("", [""; 0]);
    }

    fn until(&mut self, field: &str, value: u64) -> &mut Self {
        eventually(&format!("{field} is {value}"), || self.agent.status()[field] == value);
        self
    }

    /// Waits until `/status` lists exactly these files, as `PATH REASON`, sorted.
    fn lists(&mut self, expected: &[&str]) -> &mut Self {
        eventually(&format!("/status lists {expected:?}"), || {
            let status: Value =
                serde_json::from_str(&http_get(self.agent.addresses().http, "/status").1).expect("JSON");
            let entries = status["unread_files"].as_array().expect("a list").iter();
            let mut listed: Vec<_> = entries
                .map(|entry| format!("{} {}", entry["path"], entry["reason"]).replace('"', ""))
                .collect();
            listed.sort();
            listed == expected
        });
        self
    }
}
