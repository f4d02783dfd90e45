//! Keeps the calls and paths of one system inside `libs/platform` (docs/internals/platform.md).

use crate::sources::{code_lines, names, names_after, production};

const HOME: &str = "libs/platform";
/// Applications link this file's crate on any Unix, and get no further crate for one choice of a clock.
const CLIENT_CLOCK: &str = "client/registry/src/clock.rs";

/// The items of `rustix` that exist on Linux and macOS, and mean the same there. `rustix::fs::fsync`, for
/// one, compiles for macOS and flushes nothing to the disk.
const PORTABLE: &[(&str, &str)] = &[
    ("event", "PollFd PollFlags poll"),
    (
        "fs",
        "Access AtFlags CWD FileType FlockOperation OFlags SeekFrom access flock fstat linkat seek statvfs",
    ),
    ("io", "Errno dup pwritev write"),
    ("net", "Shutdown shutdown sockopt"),
    ("param", "page_size"),
    (
        "process",
        "Flock FlockType Pid Signal WaitOptions fcntl_getlk geteuid kill_process kill_process_group setpgid \
         test_kill_process_group wait waitpid",
    ),
    ("system", "uname"),
];

/// The functions of `rustix::net::sockopt` that mean the same on both.
const PORTABLE_SOCKET_OPTIONS: [&str; 2] = ["set_socket_keepalive", "set_tcp_keepidle"];

/// What belongs to one system, also where it lies within a portable item.
const SPECIFIC: [&str; 14] = [
    "libc",
    "target_os",
    "target_vendor",
    "os::linux",
    "os::macos",
    "OFlags::DIRECT",
    "OFlags::DSYNC",
    "OFlags::SYNC",
    "OFlags::TMPFILE",
    "Advice::HugePage",
    "set_tcp_user_timeout",
    "set_tcp_quickack",
    "set_quickack",
    "Interest::PRIORITY",
];

/// What a file names, outside its comments and inline tests, that only `libs/platform` may name.
fn specific_names(text: &str) -> Vec<String> {
    let code = code_lines(text).map(|(_, line)| line).collect::<Vec<_>>().join("\n");
    let mut found: Vec<String> =
        SPECIFIC.iter().filter(|word| names(&code, word)).map(|&word| word.into()).collect();

    for directory in ["/proc", "/sys"] {
        if ["\"", "/"].iter().any(|end| code.contains(&format!("\"{directory}{end}"))) {
            found.push(directory.to_owned());
        }
    }

    // These would hide which items are used.
    found.extend(
        ["rustix::{", "rustix::*"].into_iter().filter(|start| code.contains(start)).map(str::to_owned),
    );
    for module in names_after(&code, "rustix::") {
        let portable = PORTABLE.iter().find(|(name, _)| *name == module).map_or("", |(_, items)| items);
        let items = names_after(&code, &format!("rustix::{module}::"));
        let others = items.into_iter().filter(|item| !portable.split(' ').any(|name| name == *item));
        found.extend(others.map(|item| format!("rustix::{module}::{item}")));

        if code.contains(&format!("rustix::{module};")) {
            found.push(format!("rustix::{module}"));
        }
    }

    let options = names_after(&code, "sockopt::").into_iter();
    let specific_options = options.filter(|option| !PORTABLE_SOCKET_OPTIONS.contains(option));
    found.extend(specific_options.map(|option| format!("sockopt::{option}")));

    found.sort();
    found.dedup();
    found
}

#[test]
fn only_the_platform_crate_names_the_calls_and_paths_of_one_system() {
    let outside = production().filter(|(file, _)| {
        !file.starts_with(HOME) && !file.ends_with(CLIENT_CLOCK) && !file.ends_with("tests.rs")
    });
    let found = outside.map(|(file, text)| (file, specific_names(text)));
    let broken: Vec<_> = found.filter(|(_, names)| !names.is_empty()).collect();
    assert!(
        broken.is_empty(),
        "move these into {HOME}, or add to PORTABLE in {} what means the same on macOS: {broken:#?}",
        file!()
    );
}

#[test]
fn the_rule_for_platforms_can_fail() {
    let specific =
        "use rustix::fs::{\n    flock, syncfs,\n};\nread(\"/proc/stat\");\nlibc::fsync(1);\nuse rustix::mm;";
    assert_eq!(specific_names(specific), ["/proc", "libc", "rustix::fs::syncfs", "rustix::mm"]);

    let portable = "// libc reads \"/proc\"\nrustix::fs::flock(glibc, \"/processes\");";
    assert_eq!(specific_names(portable), [""; 0]);
}
