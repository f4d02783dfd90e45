//! Asks Cargo for a program. The layout of the build directory is Cargo's own, and changes between releases.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::root;

/// A program of the workspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program<'a> {
    /// The binary `loggos`.
    Loggos,
    /// The client's example of this name.
    ClientExample(&'a str),
}

impl Program<'_> {
    /// Has Cargo bring the program up to date, and returns its path. Panics with the name if that fails.
    ///
    /// An optimised caller, such as a benchmark, gets the release profile's program.
    pub fn build(self) -> PathBuf {
        let (package, kind, name) = match self {
            Self::Loggos => ("loggos", "bin", "loggos"),
            Self::ClientExample(name) => ("loggos-client", "example", name),
        };

        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--locked", "--quiet", "--message-format=json-render-diagnostics"]);
        cargo.args([format!("--package={package}"), format!("--{kind}={name}")]);
        if !cfg!(debug_assertions) {
            cargo.arg("--release");
        }

        // Build scripts watch the variables that describe the caller's package, and would run again.
        for (variable, _) in std::env::vars_os() {
            let text = variable.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                cargo.env_remove(&variable);
            }
        }

        cargo.current_dir(root()).stdin(Stdio::null()).stderr(Stdio::inherit());
        let output =
            cargo.output().unwrap_or_else(|error| panic!("Cargo can't start to build {name}: {error}"));
        assert!(output.status.success(), "Cargo can't build {name}");

        let messages = String::from_utf8_lossy(&output.stdout);
        announced(&messages, name).unwrap_or_else(|| panic!("Cargo has announced no program {name}"))
    }
}

/// The executable of the target `name` among Cargo's messages. A library of that name has none.
fn announced(messages: &str, name: &str) -> Option<PathBuf> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut artifacts = messages.filter(|message| message["target"]["name"] == name);
    artifacts.find_map(|artifact| artifact["executable"].as_str().map(PathBuf::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_told_from_its_library_and_from_other_programs() {
        let messages = r#"{"reason":"compiler-artifact","target":{"name":"loggos"},"executable":null}
{"reason":"compiler-artifact","target":{"name":"other"},"executable":"/anywhere/other"}
{"reason":"compiler-artifact","target":{"name":"loggos"},"executable":"/anywhere/loggos"}
{"reason":"build-finished","success":true}"#;

        assert_eq!(announced(messages, "loggos"), Some("/anywhere/loggos".into()));
        assert_eq!(announced(messages, "absent"), None);
    }
}
