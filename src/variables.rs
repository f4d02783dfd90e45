//! Finds the `LOGGOS_` variables that nothing reads. Unlike a misspelt flag or key they are no error, since
//! other programs may use the prefix too.

use std::collections::BTreeSet;
use std::path::Path;

use clap::Args;
use loggos_runtime::config_file::nearest;
use loggos_translate::is_service_link;

use crate::config::ServeOptions;

const PREFIX: &str = "LOGGOS_";

/// The variables that are read without an option that declares them, or that `loggos lock` sets.
const UNDECLARED: [&str; 7] = [
    "LOGGOS_SEQUENCER",
    "LOGGOS_GENERATION",
    "LOGGOS_PROFILE",
    "LOGGOS_BYPASS_BYTES",
    "LOGGOS_FAIL_POINTS",
    "LOGGOS_PLANTED_BUG",
    "LOGGOS_PLANTED_PANIC",
];

/// A warning for each unknown variable of this process. `serve` has the settings that can name further ones.
pub fn warnings(serve: Option<&ServeOptions>) -> Vec<String> {
    let mut unknown = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if may_be_meant_for_us(&name, &value.to_string_lossy()) {
            unknown.push(name);
        }
    }
    if unknown.is_empty() {
        return Vec::new();
    }

    let mut known = variables_of(&crate::cli::definition());
    known.extend(UNDECLARED.map(str::to_owned));
    known.extend(serve.into_iter().flat_map(named_by));
    unknown.retain(|name| !known.contains(name));
    unknown.sort();

    let options = variables_of(&ServeOptions::augment_args(clap::Command::new("serve")));
    unknown.iter().map(|name| warning(name, &options)).collect()
}

/// The variables that configure a command, apart from its log.
pub fn settings() -> BTreeSet<String> {
    let mut names = variables_of(&crate::cli::definition());
    names.insert("LOGGOS_PROFILE".to_owned());
    names.retain(|name| name != "LOGGOS_LOG" && name != "LOGGOS_LOG_FORMAT");
    names
}

/// An empty variable counts as unset, and Kubernetes sets several for each service called `loggos…`.
fn may_be_meant_for_us(name: &str, value: &str) -> bool {
    name.starts_with(PREFIX) && !value.is_empty() && !is_service_link(name, value)
}

/// The variables of a command and of all its subcommands. One environment often serves several of them.
fn variables_of(command: &clap::Command) -> BTreeSet<String> {
    let own = command.get_arguments().filter_map(|argument| argument.get_env()?.to_str());
    own.map(str::to_owned).chain(command.get_subcommands().flat_map(variables_of)).collect()
}

/// The names in `--set KEY=env:NAME`, and in a `password-env` of the file of `--apply`.
fn named_by(options: &ServeOptions) -> Vec<String> {
    let mut text = options.set.join(" ") + " ";
    // A pipe can be read only once. The start reports a file that can't be read.
    if Path::new(&options.apply).is_file() {
        let bytes = std::fs::read(&options.apply).unwrap_or_default();
        text.push_str(&loggos_trust::text::decode(&bytes).unwrap_or_default());
    }

    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with(PREFIX)).map(str::to_owned).collect()
}

/// It shows no value, which may be a password.
fn warning(name: &str, options: &BTreeSet<String>) -> String {
    // The common prefix would make all names similar.
    let suffixes = Vec::from_iter(options.iter().filter_map(|option| option.strip_prefix(PREFIX)));
    let given = name.trim_start_matches(PREFIX).to_ascii_uppercase();
    let hint = match nearest(&given, &suffixes) {
        Some(suffix) => format!("did you mean {PREFIX}{suffix}?"),
        None => {
            "`loggos serve --help` lists the variables, and Kafka's configs go into LOGGOS_SET".to_owned()
        }
    };
    format!("{name} is set, but Loggos has no such option and ignores it; {hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_variable_gets_its_nearest_option() {
        let options = variables_of(&ServeOptions::augment_args(clap::Command::new("serve")));
        for (given, meant) in [
            ("LOGGOS_SECURED", "LOGGOS_SECURE?"),
            ("LOGGOS_secure", "LOGGOS_SECURE?"),
            ("LOGGOS_DATADIR", "LOGGOS_DATA_DIR?"),
            ("LOGGOS_SERVER", "LOGGOS_SERVERS?"),
            ("LOGGOS_ADVERTISED_LISTENERS", "LOGGOS_ADVERTISE?"),
            ("LOGGOS_NUM_PARTITIONS", "LOGGOS_SET"),
        ] {
            assert!(warning(given, &options).ends_with(meant), "{}", warning(given, &options));
        }
    }

    #[test]
    fn the_variables_of_a_kubernetes_service_are_not_ours() {
        for (name, value) in [
            ("LOGGOS_PORT", "tcp://10.0.0.1:9092"),
            ("LOGGOS_PORT_9092_TCP_ADDR", "10.0.0.1"),
            ("LOGGOS_SERVICE_HOST", "10.0.0.1"),
            ("LOGGOS_EXTERNAL_0_SERVICE_PORT_KAFKA", "9094"),
        ] {
            assert!(!may_be_meant_for_us(name, value), "{name}");
        }
        assert!(may_be_meant_for_us("LOGGOS_PORT", "9092"));
    }
}
