//! The commands of the README and of Getting started, read from those files and run in order.
//!
//! Environment variables give the commands the test's loopback ports in place of the default ones. A line
//! that needs more than `loggos`, `echo` and `seq`, or has an address or path, must be named in [`step`].

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;

use loggos_harness::{ANY_PORT, Addresses, DEADLINE, Process, STEADY, binary, eventually, root, until};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::support::scratch::Scratch;

#[derive(Debug, PartialEq)]
enum Step<'a> {
    /// This command must succeed.
    Run(&'a str),
    /// `loggos` without arguments, in the background.
    Serve,
    /// A consumer that goes on in the background.
    Consume,
    /// It needs other hosts, so only its flags are parsed.
    Parse,
    /// It builds or installs something, or runs another project's program.
    Skip,
}

fn step(line: &str) -> Option<Step<'_>> {
    Some(match line {
        "loggos" | "cargo run" => Step::Serve,
        "loggos consume orders --group billing --from beginning" => Step::Consume,
        "loggos serve --servers a:2888,b:2888,c:2888" => Step::Parse,
        "make test"
        | "docker compose up --build"
        | "cargo install --locked --path ."
        | "seq 1 1000 | kcat -b 127.0.0.1:9092 -P -t orders -X acks=all"
        | "kcat -b 127.0.0.1:9092 -C -t orders -o beginning -e"
        | "kafka-topics.sh --bootstrap-server 127.0.0.1:9092 --create --topic lines --partitions 1"
        | "kafka-console-producer.sh --bootstrap-server 127.0.0.1:9092 --topic lines"
        | "kafka-console-consumer.sh --bootstrap-server 127.0.0.1:9092 --topic lines --partition 0 \
           --from-beginning"
        | "zkCli.sh -server 127.0.0.1:2181 ls /brokers/topics" => Step::Skip,
        _ => return is_self_contained(line).then_some(Step::Run(line)),
    })
}

/// Whether a line reaches only the test's servers and directory.
fn is_self_contained(line: &str) -> bool {
    const PROGRAMS: [&str; 7] = [
        "echo ",
        "seq ",
        "loggos topic ",
        "loggos produce ",
        "loggos consume ",
        "loggos group ",
        "loggos generate ",
    ];
    line.split(" | ").map(|command| command.trim_start_matches("target/debug/")).all(|command| {
        PROGRAMS.iter().any(|program| command.starts_with(program))
            && command.chars().all(|letter| letter.is_ascii_alphanumeric() || " -_.=>".contains(letter))
            && ![" -b", " --bootstrap"].iter().any(|flag| command.contains(flag))
    })
}

/// The lines of all `sh` blocks, and those after a prompt in `console` blocks, without comments.
fn shell_lines(markdown: &str) -> impl Iterator<Item = &str> {
    let mut commands: Vec<&str> = Vec::new();
    for block in markdown.split("```").skip(1).step_by(2) {
        if let Some(script) = block.strip_prefix("sh\n") {
            commands.extend(script.lines());
        } else if let Some(transcript) = block.strip_prefix("console\n") {
            commands.extend(transcript.lines().filter_map(|line| line.strip_prefix("$ ")));
        }
    }

    let lines = commands.into_iter().filter_map(|line| line.split("# ").next());
    lines.map(str::trim).filter(|line| !line.is_empty())
}

/// A reader's shell, and the server that the document has started.
pub(super) struct Terminal {
    consumer: Option<Process>,
    server: Option<Process>,
    addresses: Addresses,
    /// The stdout of the document's commands.
    output: String,
    dir: Scratch,
}

impl Terminal {
    pub(super) fn follow(document: &str) -> Self {
        let (dir, addresses) = (Scratch::new(), Addresses::free());
        fs::create_dir_all(dir.path("target/debug")).expect("a directory");
        let binary = binary().canonicalize().expect("the binary");
        std::os::unix::fs::symlink(binary, dir.path("target/debug/loggos")).expect("a link");
        let mut terminal = Self { consumer: None, server: None, addresses, output: String::new(), dir };
        let markdown = fs::read_to_string(root().join(document)).expect("the document");
        for line in shell_lines(&markdown) {
            match step(line).unwrap_or_else(|| panic!("{document}: say in {} how to test `{line}`", file!()))
            {
                Step::Run(command) => terminal.output += &terminal.run(command),
                Step::Serve => terminal.serve(),
                Step::Consume => terminal.consume(line),
                Step::Parse => drop(terminal.run(&format!("{line} --help"))),
                Step::Skip => {}
            }
        }
        terminal
    }

    fn command(&self, program: &str) -> Command {
        let inherited = std::env::var("PATH").expect("a PATH");
        let mut command = Command::new(program);
        command.current_dir(self.dir.path(".")).stdin(Stdio::null()).env_clear();
        command.env("PATH", format!("{}:{inherited}", self.dir.path("target/debug").display()));
        command.env("HOME", self.dir.path(".")).env("LOGGOS_BOOTSTRAP", self.addresses.kafka.to_string());
        command.env("LOGGOS_HTTP", self.addresses.http.to_string());
        command.env("LOGGOS_REGISTRY", self.addresses.coordinator.expect("a combined server").to_string());
        command
    }

    fn run(&self, line: &str) -> String {
        let output = self.output_of(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    pub(super) fn output_of(&self, line: &str) -> Output {
        let mut shell = self.command("bash");
        shell.args(["-o", "pipefail", "-c", line]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let shell = shell.process_group(0).spawn().expect("a shell");
        let group = Pid::from_child(&shell);

        let (sender, ended) = mpsc::channel();
        std::thread::spawn(move || sender.send(shell.wait_with_output()));
        let Ok(output) = ended.recv_timeout(DEADLINE) else {
            let _ = kill_process_group(group, Signal::KILL);
            panic!("{line}: it didn't end within {DEADLINE:?}");
        };

        output.expect("its output")
    }

    /// Returns once the consumer has committed, as it has by the time a reader goes on.
    fn consume(&mut self, line: &str) {
        let mut command = self.command("loggos");
        command.args(line.split(' ').skip(1)).stdout(Stdio::null());
        self.consumer = Some(Process::start_watched(&mut command));

        let committed = "loggos registry get /consumers/billing/offsets/orders/0";
        eventually("the consumer has committed", || self.output_of(committed).status.success());
    }

    fn serve(&mut self) {
        let mut command = self.command("loggos");
        for port in ["", "COORDINATOR_", "PEER_", "BULK_", "HTTP_"] {
            command.env(format!("LOGGOS_{port}LISTEN"), ANY_PORT);
        }
        command.env("LOGGOS_SESSION_TIMEOUT_MS", STEADY[1]).stdout(Stdio::null());
        self.server = Some(Process::start_watched(&mut command));
        let file = self.dir.path("loggos-data/addresses.json");
        self.addresses = until("the server is up", || serde_json::from_slice(&fs::read(&file).ok()?).ok());
    }

    fn count(&self, is_counted: impl Fn(&str) -> bool) -> usize {
        self.output.lines().filter(|line| is_counted(line)).count()
    }
}

#[test]
fn the_readme_produces_and_consumes() {
    let terminal = Terminal::follow("README.md");
    assert_eq!(terminal.count(|line| line == "hello"), 1, "{}", terminal.output);
}

#[test]
fn getting_started_consumes_alone_and_in_a_group() {
    let terminal = Terminal::follow("docs/guides/start.md");
    assert_eq!(terminal.count(|line| line == "hello"), 2, "{}", terminal.output);
}

#[test]
fn a_new_line_that_may_reach_beyond_the_test_must_be_named() {
    for line in [
        "sudo apt install grafana",
        "loggos serve --secure",
        "loggos topic list -b a",
        "loggos generate grafana > /etc/loggos.json",
        "echo hello | kcat -P",
        "echo hello; make",
    ] {
        assert_eq!(step(line), None, "{line}");
    }
}
