//! `loggos lock`: one command at a time, and none of its processes beside the next holder.

use std::fs;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use loggos_client::lock::Sequencer;
use loggos_harness::{
    Coordinator, Ensemble, Node, Process, Server, binary, eventually, free_address, loggos, loggos_ok, until,
};
use loggos_platform::interrupt;
use rustix::process::Signal;

use crate::support::scratch::Scratch;
use crate::support::zookeeper_proxy::{Fate, Proxy};

const PATH: &str = "/locks/job";
const CONNECT: i32 = 0;
const SYNC: i32 = 9;
const MULTI: i32 = 14;

/// Notes a SIGTERM and goes on, as does its child. It has started once `pids` exists.
const STUBBORN: &str = "(trap '' TERM; while :; do sleep 1; done) &
    trap 'touch terminated' TERM
    echo $$ $! > new; mv new pids
    while :; do sleep 1; done";
/// Fails if a process of the former holder is left.
const SUCCESSOR: &str = "for pid in $(cat pids); do if kill -0 $pid 2>/dev/null; then exit 9; fi; done";
/// Runs until `finish` exists.
const PATIENT: &str = "echo $$ > new; mv new pids; until [ -e finish ]; do sleep 0.1; done";

/// Contenders of one lock, with a working directory in common.
struct Contenders {
    coordinator: String,
    scratch: Scratch,
}

impl Contenders {
    fn at(coordinator: String) -> Self {
        Self { coordinator, scratch: Scratch::new() }
    }

    fn command(&self, coordinator: &str, flags: &str, program: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(["lock", PATH, "--coordinator", coordinator]).args(flags.split_whitespace());
        command.arg("--").args(program).current_dir(self.scratch.path(""));
        // Outside the foreground of a terminal in which the tests may run.
        command.stdin(Stdio::null()).process_group(0);
        interrupt::set_ignored(&mut command, false);
        command
    }

    fn start(&self, flags: &str, script: &str) -> Process {
        Process::start_watched(&mut self.command(&self.coordinator, flags, &["sh", "-c", script]))
    }

    fn run(&self, flags: &str, program: &[&str]) -> Output {
        self.command(&self.coordinator, flags, program).output().expect("it starts")
    }

    /// Starts a script through this address, and waits until it has written `pids`.
    fn hold(&self, coordinator: &str, script: &str) -> Process {
        let holder = Process::start_watched(&mut self.command(coordinator, "", &["sh", "-c", script]));
        eventually("the command runs", || self.has("pids"));
        holder
    }

    fn has(&self, file: &str) -> bool {
        self.scratch.path(file).exists()
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.scratch.path(file)).expect("the command has written it")
    }

    fn wait_for_queue(&self, length: usize) -> Vec<String> {
        until("the queue has its length", || {
            let listed = loggos_ok(&["registry", "ls", PATH, "--coordinator", &self.coordinator]);
            let names = Vec::from_iter(listed.lines().map(str::to_owned));
            (names.len() == length).then_some(names)
        })
    }
}

fn exit_code(process: &mut Process) -> Option<i32> {
    until("it exits", || process.exit_status()).code()
}

/// A coordinator on which a lost lock is soon free.
fn with_short_sessions(scratch: &Scratch) -> Node {
    let flags = ["--session-max-ms=4000".to_owned()];
    let mut node = Node::new(scratch.path("data"), &flags, free_address().to_string());
    node.start();
    eventually("the coordinator is up", || std::net::TcpStream::connect(&node.client).is_ok());
    node
}

/// Cuts a holder's link, and checks that its processes are gone when the next holder begins.
fn cut_off_holder_is_ended_first(coordinator: String) {
    let link = Proxy::start(coordinator.clone(), Duration::ZERO, |_| Fate::Pass);
    let contenders = Contenders::at(coordinator);
    let mut holder = contenders.hold(&link.address, STUBBORN);
    let mut successor = contenders.start("", SUCCESSOR);
    contenders.wait_for_queue(2);

    link.close();
    assert_eq!(exit_code(&mut successor), Some(0));
    assert_eq!(exit_code(&mut holder), Some(125));
    assert!(contenders.has("terminated"), "SIGTERM comes before SIGKILL");
}

#[test]
fn the_command_gets_its_arguments_stdin_and_sequencer_and_gives_its_exit_code() {
    let coordinator = Coordinator::start();
    let contenders = Contenders::at(coordinator.address());

    let printed = contenders.run("", &["printf", "%s|", "a b", "$HOME; *", "--timeout", ""]);
    assert_eq!(String::from_utf8_lossy(&printed.stdout), "a b|$HOME; *|--timeout||", "{printed:?}");

    contenders.scratch.write("input", "from stdin\n");
    let script = r#"cat; echo "$LOGGOS_SEQUENCER"; echo "$LOGGOS_GENERATION"; exit 7"#;
    let mut command = contenders.command(&coordinator.address(), "", &["sh", "-c", script]);
    let output = command.stdin(fs::File::open(contenders.scratch.path("input")).unwrap()).output().unwrap();
    assert_eq!(output.status.code(), Some(7), "{output:?}");

    let printed = String::from_utf8(output.stdout).unwrap();
    let lines = Vec::from_iter(printed.lines());
    let sequencer: Sequencer = lines[1].parse().unwrap();
    assert_eq!((lines[0], sequencer.lock.as_str()), ("from stdin", PATH));
    assert_eq!(lines[2], sequencer.generation.raw().to_string());

    assert_eq!(contenders.run("", &["sh", "-c", "kill -9 $$"]).status.code(), Some(137));
    assert_eq!(contenders.run("", &["./input"]).status.code(), Some(126));
    assert_eq!(contenders.run("", &["./absent"]).status.code(), Some(127));
}

#[test]
fn bad_arguments_exit_with_2() {
    let coordinator = Coordinator::start();
    let long = format!("/{}", "a".repeat(200));
    for arguments in [
        &["/", "--", "true"][..],
        &["relative", "--", "true"],
        &[long.as_str(), "--", "true"],
        &[PATH],
        &[PATH, "--timeout", "soon", "--", "true"],
    ] {
        let output = loggos(&[&["lock", "--coordinator", &coordinator.address()], arguments].concat());
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
    }
}

#[test]
fn contenders_take_turns_with_growing_generations() {
    let coordinator = Coordinator::start();
    let contenders = Contenders::at(coordinator.address());
    // The command leaves a process behind, which must be gone before the next one starts.
    let script = format!(
        "touch pids; {SUCCESSOR}; sleep 600 & echo $! > pids
         echo $LOGGOS_GENERATION >> turns; sleep 0.2; echo $LOGGOS_GENERATION >> turns"
    );
    for mut contender in [(); 4].map(|()| contenders.start("--children-timeout 0s", &script)) {
        assert_eq!(exit_code(&mut contender), Some(125));
    }

    let mut turns: Vec<i64> = contenders.read("turns").lines().map(|line| line.parse().unwrap()).collect();
    assert!(turns.len() == 8 && turns.is_sorted(), "{turns:?}");
    turns.dedup();
    assert_eq!(turns.len(), 4);
}

#[test]
fn a_waiter_leaves_at_its_timeout_or_a_signal_and_a_holder_passes_signals_on() {
    let coordinator = Coordinator::start();
    let contenders = Contenders::at(coordinator.address());
    let script = format!(
        "(trap 'touch worker-hung-up' HUP; touch worker; while :; do sleep 0.1; done) &
         until [ -e worker ]; do sleep 0.1; done
         trap 'touch interrupted' INT; trap 'touch hung-up' HUP; trap 'touch user' USR1; trap 'exit 3' TERM
         {PATIENT}"
    );
    let mut holder = contenders.hold(&coordinator.address(), &script);

    for timeout in ["--timeout 0s", "--timeout 300ms"] {
        assert_eq!(contenders.run(timeout, &["touch", "ran"]).status.code(), Some(124));
    }
    for (signal, end) in [(Signal::INT, (None, Some(2))), (Signal::TERM, (Some(143), None))] {
        contenders.wait_for_queue(1);
        let mut waiter = contenders.start("", "touch ran");
        contenders.wait_for_queue(2);
        waiter.signal(signal);
        let status = until("it exits", || waiter.exit_status());
        assert_eq!((status.code(), status.signal()), end);
    }

    holder.signal(Signal::INT);
    eventually("the command gets SIGINT", || contenders.has("interrupted"));
    holder.signal(Signal::HUP);
    eventually("the command gets SIGHUP", || contenders.has("hung-up"));
    holder.signal(Signal::USR1);
    eventually("the command gets SIGUSR1", || contenders.has("user"));
    holder.signal(Signal::TERM);
    assert_eq!(exit_code(&mut holder), Some(3));
    assert!(!contenders.has("ran") && !contenders.has("worker-hung-up"));
}

#[test]
fn under_nohup_a_hangup_of_all_processes_ends_nothing() {
    let coordinator = Coordinator::start();
    let scratch = Scratch::new();
    let mut nohup = Command::new("nohup");
    nohup.arg(binary()).args(["lock", PATH, "--coordinator", &coordinator.address()]);
    nohup.args(["--", "sh", "-c", "sleep 1; kill -HUP 0 $PPID; sleep 0.2; exit 4"]).process_group(0);

    let output = nohup.current_dir(scratch.path("")).output().unwrap();
    assert_eq!(output.status.code(), Some(4), "{output:?}");
}

#[test]
fn an_ignored_sigint_stays_ignored_for_the_command() {
    let coordinator = Coordinator::start();
    let contenders = Contenders::at(coordinator.address());
    for (is_ignored, code) in [(true, 4), (false, 130)] {
        let mut command =
            contenders.command(&coordinator.address(), "", &["sh", "-c", "kill -INT $$; exit 4"]);
        interrupt::set_ignored(&mut command, is_ignored);
        assert_eq!(command.status().unwrap().code(), Some(code));
    }
}

/// The client library tries the servers in random order, so it may try a silent one again first.
#[test]
fn a_holder_outlasts_a_silent_server_that_it_tries_twice() {
    const SILENT_PROBE: usize = 3;

    let coordinator = Coordinator::start();
    let probes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&probes);
    let has_reconnected = AtomicBool::new(false);
    let link = Proxy::start(coordinator.address(), Duration::ZERO, move |request| {
        let is_silent = match request.op {
            SYNC => counted.fetch_add(1, Ordering::AcqRel) + 1 == SILENT_PROBE,
            CONNECT if counted.load(Ordering::Acquire) >= SILENT_PROBE => {
                !has_reconnected.swap(true, Ordering::AcqRel)
            }
            _ => false,
        };
        // This stops only the thread of the request's connection.
        if is_silent {
            std::thread::sleep(Duration::MAX);
        }
        Fate::Pass
    });

    let contenders = Contenders::at(coordinator.address());
    let mut holder = contenders.hold(&link.address, PATIENT);
    eventually("the lease is renewed again, or has ended", || {
        probes.load(Ordering::Acquire) >= SILENT_PROBE + 2 || holder.exit_status().is_some()
    });

    contenders.scratch.write("finish", "");
    assert_eq!(exit_code(&mut holder), Some(0));
}

#[test]
fn a_holder_that_is_cut_off_is_ended_before_the_next_begins() {
    let data = Scratch::new();
    let node = with_short_sessions(&data);
    cut_off_holder_is_ended_first(node.client.clone());
}

#[test]
fn the_command_of_a_killed_or_stopped_holder_is_ended_before_the_next_begins() {
    let data = Scratch::new();
    let node = with_short_sessions(&data);
    for signal in [Signal::KILL, Signal::STOP] {
        let contenders = Contenders::at(node.client.clone());
        let mut holder = contenders.hold(&node.client, STUBBORN);
        holder.signal(signal);
        assert_eq!(exit_code(&mut contenders.start("", SUCCESSOR)), Some(0), "{signal:?}");

        if signal == Signal::STOP {
            holder.signal(Signal::CONT);
            assert_eq!(exit_code(&mut holder), Some(125));
        }
    }
}

#[test]
fn a_failover_interrupts_neither_the_holder_nor_a_waiter() {
    let mut ensemble = Ensemble::form(&[]);
    let leader = ensemble.wait_for_leader();
    let contenders = Contenders::at(ensemble.addresses());
    let mut holder = contenders.hold(&ensemble.addresses(), PATIENT);
    let mut waiter = contenders.start("", SUCCESSOR);
    contenders.wait_for_queue(2);

    ensemble.nodes[leader].kill();
    ensemble.wait_for_leader();
    // Longer than the lease, so only renewals by the new leader keep the command running.
    assert_eq!(contenders.run("--timeout 13s", &["true"]).status.code(), Some(124));

    contenders.scratch.write("finish", "");
    assert_eq!(exit_code(&mut holder), Some(0));
    assert_eq!(exit_code(&mut waiter), Some(0));
}

#[test]
fn once_per_runs_the_command_once_even_if_it_fails_or_a_response_is_lost() {
    let coordinator = Coordinator::start();
    let has_lost = AtomicBool::new(false);
    let link = Proxy::start(coordinator.address(), Duration::ZERO, move |request| {
        let is_first = request.op == MULTI && !has_lost.swap(true, Ordering::AcqRel);
        if is_first { Fate::ResponseLost } else { Fate::Pass }
    });
    let contenders = Contenders::at(link.address.clone());

    let started = [(); 3].map(|()| contenders.start("--once-per 1h", "echo first >> runs; exit 5"));
    let mut codes = started.map(|mut contender| exit_code(&mut contender));
    codes.sort();
    assert_eq!(codes, [Some(0), Some(0), Some(5)]);

    assert_eq!(exit_code(&mut contenders.start("--once-per 1h", "echo early >> runs")), Some(0));
    assert_eq!(exit_code(&mut contenders.start("--once-per 1ms", "echo due >> runs")), Some(0));
    assert_eq!(contenders.read("runs"), "first\ndue\n");
}

#[test]
fn once_per_skips_who_has_waited_for_a_run_that_outlasts_the_period() {
    let coordinator = Coordinator::start();
    let contenders = Contenders::at(coordinator.address());
    let mut holder = contenders.hold(&coordinator.address(), PATIENT);
    let waiters = [(); 2].map(|()| contenders.start("--once-per 1ms", "echo ran >> runs; sleep 0.1"));
    contenders.wait_for_queue(3);

    contenders.scratch.write("finish", "");
    assert_eq!(exit_code(&mut holder), Some(0));
    assert_eq!(waiters.map(|mut waiter| exit_code(&mut waiter)), [Some(0); 2]);
    assert_eq!(contenders.read("runs"), "ran\n");
}

#[test]
fn a_secured_cluster_needs_a_registry_user_with_the_path() {
    let server = Server::secured(&[]);
    let contenders = Contenders::at(server.addresses().coordinator.unwrap().to_string());
    for (user, path) in [("cron", "/locks"), ("other", "/other")] {
        contenders.scratch.ok(&format!("registry user create {user} --path {path} {}", server.as_server()));
    }

    for flags in ["", "--client-config other-registry/client.properties"] {
        assert_eq!(contenders.run(flags, &["touch", "ran"]).status.code(), Some(1), "{flags}");
    }
    assert!(!contenders.has("ran"));

    let flags = "--client-config cron-registry/client.properties --once-per 1h";
    let output = contenders.run(flags, &["touch", "ran"]);
    assert!(output.status.success() && contenders.has("ran"), "{output:?}");
}

mod on_linux {
    use std::io::{BufRead, BufReader, Write};
    use std::path::Path;

    use loggos_registry::Session;
    use rustix::process::{Pid, kill_process};

    use super::*;

    /// Starts a daemon, which has neither the command's session nor a parent.
    const DAEMON: &str = "setsid sh -c 'sleep 600 & echo $! > daemon'
        echo $$ $(cat daemon) > new; echo $PPID > watchdog; mv new pids; sleep 600";

    fn pid(text: &str) -> Pid {
        Pid::from_raw(text.trim().parse().expect("a number")).expect("a process id")
    }

    /// A child that outlasts the command. It writes `pids` once the command has exited.
    const LEFT_BEHIND: &str = "sh -c 'while kill -0 $0 2>/dev/null; do sleep 0.1; done
        echo $$ > new; mv new pids; exec sleep 600' $$ &";

    fn delete_holders_node(contenders: &Contenders) {
        let node = format!("{PATH}/{}", contenders.wait_for_queue(1)[0]);
        crate::support::tree_client::runtime().block_on(async {
            let session =
                Session::connect(&contenders.coordinator, Duration::from_secs(30)).await.expect("a session");
            session.delete(&node).await.expect("the node exists");
        });
    }

    /// The output of a bash script in a terminal. Ctrl-C is pressed once it has printed "started".
    fn after_ctrl_c(scratch: &Scratch, script: &str) -> String {
        scratch.write("steps.sh", script);
        let mut command = Command::new("script");
        command.args(["--quiet", "--command", "exec bash steps.sh", "/dev/null"]);
        command.env("SHELL", "/bin/sh").env("BINARY", binary());
        command.current_dir(scratch.path("")).stdin(Stdio::piped()).stdout(Stdio::piped());
        interrupt::set_ignored(&mut command, false);

        let mut terminal = Process::start_watched(&mut command);
        let mut lines = BufReader::new(terminal.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains("started")), "{script}");
        terminal.stdin.as_mut().expect("a pipe").write_all(b"\x03").expect("the terminal reads");
        lines.collect()
    }

    #[test]
    fn scripts_leave_the_same_files_as_under_flock_and_ctrl_c_has_the_same_effect() {
        const SCRIPTS: &str = "seq 20000 | tee >(sleep 0.2; sort -r > sorted) > /dev/null
            (sleep 0.2; echo uploaded > upload) &
            exec > >(while read -r line; do sleep 0.1; echo \"log: $line\"; done > log)
            echo one; echo two";

        let coordinator = Coordinator::start();
        let lock = format!(r#""$BINARY" lock {PATH} --coordinator {} --"#, coordinator.address());
        let effects = |front: &str, afterwards: &str| {
            let scratch = Scratch::new();
            scratch.write("job.sh", SCRIPTS);
            let script = format!(
                "{front} bash job.sh && {afterwards} && cat sorted upload log > files
                 {front} sh -c 'echo started; exec sleep 600'
                 echo next step"
            );

            let goes_on = after_ctrl_c(&scratch, &script).contains("next step");
            (fs::read_to_string(scratch.path("files")).expect("the job has succeeded"), goes_on)
        };

        // flock exits with the script, but the script's children keep the lock.
        let expected = effects("flock lock-file", "flock lock-file true");
        assert!(expected.0.ends_with("\n1\nuploaded\nlog: one\nlog: two\n") && !expected.1);
        assert!(effects(&lock, "true") == expected, "under the lock");
        assert!(effects(r#""$BINARY" serve --temporary --"#, "true") == expected, "with a temporary server");
    }

    #[test]
    fn the_wait_for_children_holds_the_lock_and_ends_at_its_timeout_a_signal_or_a_lost_lock() {
        let coordinator = Coordinator::start();
        let contenders = Contenders::at(coordinator.address());
        for (own_code, code) in [(0, 125), (3, 3)] {
            let script = format!("sleep 600 & echo $!; exit {own_code}");
            let output = contenders.run("--children-timeout 200ms", &["sh", "-c", &script]);
            let named = format!("(pid {})", String::from_utf8_lossy(&output.stdout).trim());
            assert!(String::from_utf8_lossy(&output.stderr).contains(&named), "{output:?}");
            assert_eq!(output.status.code(), Some(code));
        }

        let mut holder = contenders.hold(&coordinator.address(), LEFT_BEHIND);
        assert_eq!(contenders.run("--timeout 0s", &["true"]).status.code(), Some(124));
        holder.signal(Signal::TERM);
        assert_eq!(exit_code(&mut holder), Some(143));

        fs::remove_file(contenders.scratch.path("pids")).unwrap();
        let mut holder = contenders.hold(&coordinator.address(), LEFT_BEHIND);
        delete_holders_node(&contenders);
        assert_eq!(exit_code(&mut holder), Some(125));
        assert_eq!(exit_code(&mut contenders.start("", SUCCESSOR)), Some(0));
    }

    /// Does to the holder and its watchdog what `killall -9 loggos` or `pkill -9 loggos` would.
    #[test]
    fn a_kill_of_the_processes_named_loggos_leaves_none_of_the_command() {
        let coordinator = Coordinator::start();
        let contenders = Contenders::at(coordinator.address());
        let mut holder = contenders.hold(&coordinator.address(), DAEMON);

        let watchdog = contenders.read("watchdog");
        if fs::read_to_string(format!("/proc/{}/comm", watchdog.trim())).unwrap().contains("loggos") {
            holder.signal(Signal::STOP);
            kill_process(pid(&watchdog), Signal::KILL).unwrap();
        }
        holder.kill();

        for process in contenders.read("pids").split_whitespace() {
            eventually("the process is gone", || !Path::new("/proc").join(process).exists());
        }
    }

    #[test]
    fn in_a_terminal_the_command_gets_a_sent_sigint_and_no_second_ctrl_c() {
        // Only the holder can signal a command in another session.
        const COUNTER: &str = "trap 'echo INT >> signals' INT; trap 'echo HUP >> signals' HUP
            touch signals; until [ -e finish ]; do sleep 0.1; done";
        const HOLDER: &str = r#"echo $$ > holder
            exec "$BINARY" lock /locks/job --coordinator "$ADDRESS" -- setsid sh -c "$COUNTER""#;

        let coordinator = Coordinator::start();
        let contenders = Contenders::at(coordinator.address());
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--command", HOLDER, "/dev/null"]);
        command.env("SHELL", "/bin/sh").env("BINARY", binary());
        command.env("ADDRESS", coordinator.address()).env("COUNTER", COUNTER);
        command.current_dir(contenders.scratch.path("")).stdin(Stdio::piped()).stdout(Stdio::piped());
        interrupt::set_ignored(&mut command, false);

        let mut terminal = Process::start_watched(&mut command);
        eventually("the command runs", || contenders.has("signals"));
        let holder = pid(&contenders.read("holder"));

        // The terminal echoes ^C once it has sent the signal.
        terminal.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
        BufReader::new(terminal.stdout.as_mut().unwrap()).skip_until(b'C').unwrap();
        kill_process(holder, Signal::HUP).unwrap();
        eventually("the command gets SIGHUP", || contenders.read("signals").contains("HUP"));
        assert_eq!(contenders.read("signals"), "HUP\n");

        kill_process(holder, Signal::INT).unwrap();
        eventually("the command gets SIGINT", || contenders.read("signals") == "HUP\nINT\n");
        contenders.scratch.write("finish", "");
        assert_eq!(exit_code(&mut terminal), Some(0));
    }

    #[test]
    fn a_daemon_is_ended_too_if_the_holders_node_is_deleted() {
        let coordinator = Coordinator::start();
        let contenders = Contenders::at(coordinator.address());
        let mut holder = contenders.hold(&coordinator.address(), DAEMON);

        delete_holders_node(&contenders);
        assert_eq!(exit_code(&mut holder), Some(125));
        assert_eq!(exit_code(&mut contenders.start("", SUCCESSOR)), Some(0));
    }

    #[test]
    fn the_command_of_a_killed_watchdog_is_ended_before_the_next_holder_begins() {
        let coordinator = Coordinator::start();
        let contenders = Contenders::at(coordinator.address());
        let mut holder = contenders.hold(&coordinator.address(), DAEMON);
        let mut successor = contenders.start("", SUCCESSOR);
        contenders.wait_for_queue(2);

        kill_process(pid(&contenders.read("watchdog")), Signal::KILL).unwrap();
        assert_eq!(exit_code(&mut successor), Some(0));
        assert_eq!(exit_code(&mut holder), Some(1));
    }
}

mod with_peers {
    use loggos_harness::zookeeper::ZooKeeper;

    use super::*;

    #[test]
    fn on_zookeeper_a_holder_that_is_cut_off_is_ended_before_the_next_begins() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        cut_off_holder_is_ended_first(zookeeper.address());
    }
}
