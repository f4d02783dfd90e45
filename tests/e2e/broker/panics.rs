//! A panic is never silent: it ends the server, and fails the test.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;

use loggos_harness::Process;

use crate::support::scratch::Scratch;

/// The message with which the harness fails a test that does this.
pub fn failure_of(action: impl FnOnce()) -> String {
    let panic = catch_unwind(AssertUnwindSafe(action)).expect_err("the harness fails the test");
    *panic.downcast::<String>().expect("a formatted message")
}

fn panicking_program() -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", r#"printf '\377\nthread panicked at here\n' >&2"#]);
    command
}

/// Only a debug build can plant a panic.
#[cfg(debug_assertions)]
#[test]
fn a_panic_in_a_background_task_ends_the_server_and_fails_the_test() {
    use loggos_harness::{Addresses, Server, eventually};

    let scratch = Scratch::new();
    let wrapper = ["env", "LOGGOS_PLANTED_PANIC=leader-changes"].map(str::to_owned).to_vec();
    let mut server = Server::at(&scratch.path("data"), Addresses::free(), wrapper, &[]);
    server.binary = env!("CARGO_BIN_EXE_loggos").into();
    for format in ["json", "text", "off"] {
        let log = scratch.path(format);
        server.log_file = Some(log.clone());
        server.restart_with(&["--log", format]);
        let identity = std::fs::read(scratch.path("data/broker/broker.json")).unwrap();
        server.signal(rustix::process::Signal::USR1);
        let failure = failure_of(|| eventually("the server exits", || server.has_ended().is_some()));
        assert!(failure.contains("exit status: 1") && failure.contains("planted"), "{failure}");
        let last_line = || {
            std::fs::read_to_string(&log)
                .unwrap()
                .lines()
                .rfind(|line| line.contains("exiting"))
                .map(str::to_owned)
        };
        eventually("the log is complete", || last_line().is_some());
        let line = last_line().unwrap();
        assert!(line.contains("task 'leader-changes' has panicked"), "{line}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&line).is_ok(), format == "json", "{line}");
        // A clean shutdown would be recorded there.
        assert_eq!(std::fs::read(scratch.path("data/broker/broker.json")).unwrap(), identity);
    }
    server.restart();
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn a_panic_in_a_discarded_log_or_a_log_file_fails_the_test() {
    let scratch = Scratch::new();
    let piped = Process::start_watched(&mut panicking_program());
    let log = scratch.path("log");
    let to_file = Process::start(panicking_program().stderr(File::create(&log).unwrap()))
        .watching(File::open(&log).unwrap());
    for mut process in [piped, to_file] {
        assert!(process.wait().unwrap().success());
        assert!(failure_of(|| drop(process)).contains("panicked at here"));
    }
}

#[test]
fn a_test_that_fails_already_keeps_its_own_panic() {
    let failure = failure_of(|| {
        let mut process = Process::start_watched(&mut panicking_program());
        panic!("the test's own: {}", process.wait().unwrap());
    });
    assert!(failure.starts_with("the test's own"), "{failure}");
}
