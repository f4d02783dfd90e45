//! Skipping a test that lacks a program or a privilege.

use std::fmt;
use std::process::Command;

/// Reports why a test, or a part of it, does not run. The caller then returns.
///
/// With `LOGGOS_SKIPS_FAIL=true` or `1` it fails the test instead, so that a gate cannot pass by skipping.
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
    // `.ci/summary.awk` counts these lines.
    eprintln!("skipped: {reason}");
}

/// Whether a program is installed. If not, the test is skipped.
pub fn have(program: &str) -> bool {
    let found = Command::new("which").arg(program).output().is_ok_and(|output| output.status.success());
    if !found {
        skip!("{program} isn't installed (make setup installs it)");
    }
    found
}

/// Whether this process may mount images and create network namespaces. If not, the test is skipped.
pub fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip!("needs root, for disk images or network namespaces");
    }
    is_root
}
