//! What `loggos doctor` finds in a cluster, and its remedies, run as they are printed.

use std::process::{Command, Output, Stdio};

use loggos_harness::{Server, binary, eventually, until, wrapped};
pub use loggos_inspect::Kind;
use serde_json::Value;

/// `loggos doctor` for one cluster.
#[derive(Clone)]
pub struct Doctor {
    arguments: Vec<String>,
    /// The variables by which the remedies' commands find that cluster.
    variables: Vec<(&'static str, String)>,
    /// The command that wraps the binary.
    wrapper: Vec<String>,
}

/// A finding that `doctor` has printed.
pub struct Found {
    pub finding: String,
    pub remedy: String,
    /// The name of the finding that is shown in its place.
    pub cause: Option<String>,
    kind: Kind,
    /// Whether it is only a remark, whose status is `ok`.
    is_remark: bool,
    doctor: Doctor,
}

impl Doctor {
    /// As on the machine of `server`.
    pub fn of(server: &Server) -> Self {
        let data_dir = server.data_dir().to_string_lossy().into_owned();
        Self {
            arguments: vec!["--data-dir".to_owned(), data_dir.clone()],
            variables: vec![
                ("LOGGOS_DATA_DIR", data_dir),
                ("LOGGOS_BOOTSTRAP", server.bootstrap()),
                ("LOGGOS_HTTP", server.addresses().http.to_string()),
            ],
            wrapper: Vec::new(),
        }
    }

    /// With these flags, each followed by its value.
    pub fn with(arguments: &[&str]) -> Self {
        let variable = |pair: &[&str]| {
            let name = match pair[0] {
                "--bootstrap" => "LOGGOS_BOOTSTRAP",
                "--http" => "LOGGOS_HTTP",
                "--client-config" => "LOGGOS_CLIENT_CONFIG",
                "--data-dir" => "LOGGOS_DATA_DIR",
                other => panic!("{other} has no variable"),
            };
            (name, pair[1].to_owned())
        };
        Self {
            arguments: arguments.iter().map(|&argument| argument.to_owned()).collect(),
            variables: arguments.chunks(2).map(variable).collect(),
            wrapper: Vec::new(),
        }
    }

    /// The same, run through a command such as that of a faulty disk.
    pub fn through(self, wrapper: Vec<String>) -> Self {
        Self { wrapper, ..self }
    }

    fn checks(&self) -> (Option<i32>, Vec<Value>) {
        let mut command = wrapped(&self.wrapper);
        command.args(["doctor", "--json"]).args(&self.arguments).stdin(Stdio::null());
        let output = command.output().expect("the binary runs");
        let checks = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no JSON: {output:?}"));
        (output.status.code(), checks)
    }

    /// The check of this kind that has a remedy.
    fn with_remedy(&self, kind: Kind) -> Option<Value> {
        self.checks().1.into_iter().find(|check| check["name"] == kind.name() && has_remedy(check))
    }

    /// The names of the failed checks that people are shown, apart from those of this machine.
    pub fn failed(&self) -> Vec<String> {
        let shown = self.checks().1.into_iter().filter(|check| is_failed(check) && check["cause"].is_null());
        shown.map(|check| text(&check["name"])).collect()
    }

    /// Waits for advice, a warning or an error of this kind.
    pub fn finds(&self, kind: Kind) -> Found {
        let check = until(&format!("doctor finds {kind}"), || self.with_remedy(kind));
        Found {
            finding: text(&check["finding"]),
            remedy: text(&check["remedy"]),
            cause: check["cause"].as_str().map(str::to_owned),
            kind,
            is_remark: false,
            doctor: self.clone(),
        }
    }

    /// Waits for a remark of this kind. It has no remedy, so any command is in its text.
    pub fn remarks(&self, kind: Kind) -> Found {
        let find = || self.checks().1.into_iter().find(|check| check["name"] == kind.name());
        let finding = text(&until(&format!("doctor remarks {kind}"), find)["finding"]);
        Found { remedy: finding.clone(), finding, cause: None, kind, is_remark: true, doctor: self.clone() }
    }

    /// Waits until it reaches the cluster, and has no advice, warning or error of this kind.
    pub fn no_longer_finds(&self, kind: Kind) {
        // A warning of a full disk may be about the machine that runs the test.
        let is_tolerated = |check: &Value| kind == Kind::DiskFull && check["status"] == "warning";
        self.await_none(kind, |check| has_remedy(check) && !is_tolerated(check));
    }

    /// Waits until it reaches the cluster, and no check of this kind `counts`.
    fn await_none(&self, kind: Kind, counts: impl Fn(&Value) -> bool) {
        let is_left = |check: &Value| {
            check["name"] == Kind::Cluster.name() || (check["name"] == kind.name() && counts(check))
        };
        eventually(&format!("{kind} goes"), || !self.checks().1.iter().any(is_left));
    }
}

impl Found {
    /// The remedy's first command that has these words.
    #[track_caller]
    pub fn command(&self, words: &str) -> &str {
        let mut commands = self.remedy.split('`').skip(1).step_by(2);
        let command = commands.find(|command| command.contains(words));
        command.unwrap_or_else(|| panic!("no command with {words:?} in: {}", self.remedy))
    }

    /// Runs that command in a shell.
    #[track_caller]
    pub fn run(&self, words: &str) {
        self.run_with(words, "");
    }

    /// The same, with flags that the remedy names beside the command.
    #[track_caller]
    pub fn run_with(&self, words: &str, flags: &str) {
        let command = self.command(words);
        assert!(self.remedy.contains(flags), "no {flags} in: {}", self.remedy);

        let output = self.shell(&format!("{command} {flags}"));
        assert!(output.status.success(), "`{command}` has failed: {output:?}");
    }

    /// Runs that command until it succeeds, for one that is refused while a new server catches up.
    #[track_caller]
    pub fn run_until_accepted(&self, words: &str) {
        let command = self.command(words);
        eventually(&format!("`{command}` succeeds"), || self.shell(command).status.success());
    }

    fn shell(&self, line: &str) -> Output {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("loggos() {{ \"$BINARY\" \"$@\"; }}; {line}"));
        shell.env("BINARY", binary()).envs(self.doctor.variables.clone()).stdin(Stdio::null());
        shell.output().expect("a shell")
    }

    /// Waits until `doctor` reaches the cluster, and no longer has a finding of this kind.
    pub fn goes(&self) {
        if self.is_remark {
            self.doctor.await_none(self.kind, |_| true);
        } else {
            self.doctor.no_longer_finds(self.kind);
        }
    }
}

/// The exit code, which also counts the machine's checks, and the `field` of each other check that failed.
pub fn failed_checks(server: &Server, field: &str) -> (Option<i32>, Vec<String>) {
    let (code, checks) = Doctor::of(server).checks();
    (code, checks.iter().filter(|check| is_failed(check)).map(|check| text(&check[field])).collect())
}

/// Whether a check has failed that is not about the machine that runs the test.
fn is_failed(check: &Value) -> bool {
    let local = [Kind::Descriptors, Kind::DiskLatency, Kind::DiskSpace, Kind::FileSystem, Kind::Memory];
    let of_its_disk = [Kind::DiskFilling, Kind::DiskFull, Kind::DiskHung];
    check["status"] != "ok" && !local.iter().chain(&of_its_disk).any(|kind| check["name"] == kind.name())
}

/// Whether a check has failed, or is advice.
fn has_remedy(check: &Value) -> bool {
    !check["remedy"].is_null()
}

fn text(value: &Value) -> String {
    value.as_str().expect("text").to_owned()
}
