//! What a test needs beyond Rust and a C compiler, and what happens if that is missing.
//!
//! `tests/run` names its target in `LOGGOS_TEST_TARGET`. A test then fails if it needs more than its target
//! promises, even on a machine that has it.

use std::fmt;
use std::process::Command;

/// Reports why a test, or a part of it, does not run. The caller then returns.
///
/// With `LOGGOS_SKIPS_FAIL=true` or `1`, as in every make target, it fails the test instead.
#[macro_export]
macro_rules! skip {
    ($($reason:tt)+) => {
        $crate::report_skip(format_args!($($reason)+))
    };
}

/// The body of [`skip!`](crate::skip!).
#[doc(hidden)]
#[track_caller]
pub fn report_skip(reason: fmt::Arguments<'_>) {
    let skips_fail = matches!(std::env::var("LOGGOS_SKIPS_FAIL").as_deref(), Ok("true" | "1"));
    assert!(!skips_fail, "LOGGOS_SKIPS_FAIL forbids this skip: {reason}");
    eprintln!("skipped: {reason}");
}

/// Fails unless the running target is one of `targets`. `marker` is the module name that selects the test.
fn require_target(targets: &[&str], marker: &str, need: &dyn fmt::Display) {
    let Ok(running) = std::env::var("LOGGOS_TEST_TARGET") else { return };
    assert!(
        targets.contains(&running.as_str()),
        "this test needs {need}, so it must be in a module whose name ends with `{marker}`"
    );
}

/// Declares that the test needs something that `tests/setup` provides.
pub(crate) fn needs_peer(name: &dyn fmt::Display) {
    require_target(&["test-peers", "test-root"], "with_peers", name);
}

/// Whether a program, given by name or path, is installed. If not, the test is skipped.
pub fn have(program: &str) -> bool {
    needs_peer(&program);
    let found = Command::new("which").arg(program).output().is_ok_and(|output| output.status.success());
    if !found {
        skip!("{program} isn't installed (make setup installs it)");
    }
    found
}

/// Whether this process may mount images and create network namespaces. If not, the test is skipped.
pub fn is_root() -> bool {
    require_target(&["test-root"], "as_root", &"root");
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip!("needs root, for disk images or network namespaces");
    }
    is_root
}
