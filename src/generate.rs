//! `loggos generate`: the files that a package installs, for users who have only the binary.

use std::io::Write;
use std::path::PathBuf;

use clap::{ArgAction, Command, Subcommand};
use clap_complete::Shell;
use loggos_runtime::exit::Failure;
use loggos_runtime::terminal;

const ALERTS: &str = include_str!("../packaging/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../packaging/monitoring/dashboard.json");
const PROMETHEUS: &str = include_str!("../packaging/monitoring/prometheus.yml");
const BASH_NAMES: &str = include_str!("../packaging/complete-names.bash");

/// The addresses that the shipped files assume.
const DEFAULT_TARGET: &str = "127.0.0.1:9644";
const DEFAULT_CONSOLE: &str = "http://127.0.0.1:9644";
const DEFAULT_MANUAL: &str = "file:///usr/share/doc/loggos";
/// Options of `serve` that have no line of their own in a file.
const NOT_IN_FILE: [&str; 4] = ["config", "dump-config", "set", "temporary"];

/// What to write.
#[derive(Subcommand)]
pub enum Artifact {
    /// Print the completion script of a shell
    Completions {
        /// The shell
        #[arg(ignore_case = true)]
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// The output directory; created if absent
        directory: PathBuf,
    },
    /// Print a file for `serve --config`, with each option explained and commented out
    Config,
    /// Print a Prometheus configuration that scrapes these servers
    Prometheus {
        /// The servers' HTTP addresses
        #[arg(value_name = "HOST:PORT", value_delimiter = ',', default_value = DEFAULT_TARGET)]
        targets: Vec<String>,
    },
    /// Print Prometheus alerting rules
    Alerts {
        /// The console's address, for the link in each alert
        #[arg(long, value_name = "URL", default_value = DEFAULT_CONSOLE)]
        console: String,
        /// Where the manual's directory (docs) is, for each alert's link to its remedy
        #[arg(long, value_name = "URL", default_value = DEFAULT_MANUAL)]
        manual: String,
    },
    /// Print a Grafana dashboard
    Grafana,
}

/// Writes `artifact`; `cli` is the definition of the command line.
pub fn run(artifact: &Artifact, mut cli: Command) -> Result<(), Failure> {
    let text = match artifact {
        Artifact::Man { directory } => {
            let written =
                std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(cli, directory));
            return written.map_err(|error| Failure::Failed(format!("{}: {error}", directory.display())));
        }
        Artifact::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut cli, "loggos", &mut script);
            String::from_utf8_lossy(&script).into_owned()
                + if *shell == Shell::Bash { BASH_NAMES } else { "" }
        }
        Artifact::Config => commented_config(&cli),
        Artifact::Prometheus { targets } => {
            PROMETHEUS.replace(&format!("{:?}", [DEFAULT_TARGET]), &format!("{targets:?}"))
        }
        Artifact::Alerts { console, manual } => ALERTS
            .replace(DEFAULT_CONSOLE, &link_prefix(console))
            .replace(DEFAULT_MANUAL, &link_prefix(manual)),
        Artifact::Grafana => DASHBOARD.to_owned(),
    };
    Ok(terminal::unescaped_stdout().write_all(text.as_bytes())?)
}

/// A URL as the beginning of a link, within YAML's single quotes.
fn link_prefix(url: &str) -> String {
    url.trim_end_matches('/').replace('\'', "''")
}

/// Every value is commented out, so that an upgrade's new defaults apply.
fn commented_config(cli: &Command) -> String {
    let mut text = String::from(
        "# Options of `loggos serve`, with their defaults. Flags and environment variables take precedence.\n",
    );
    for option in cli.find_subcommand("serve").into_iter().flat_map(Command::get_arguments) {
        let Some(name) = option.get_long().filter(|name| !NOT_IN_FILE.contains(name)) else { continue };
        let default =
            option.get_default_values().first().map(|value| value.to_string_lossy()).unwrap_or_default();
        let value = match option.get_action() {
            ArgAction::SetTrue => "false".to_owned(),
            ArgAction::Append => "[]".to_owned(),
            _ if default.parse::<i64>().is_ok() => default.into_owned(),
            _ => format!("{default:?}"),
        };
        let help = option.get_help().map(ToString::to_string).unwrap_or_default();
        text += &format!("\n# {help}\n#{name} = {value}\n");
    }
    text + "\n# Kafka's broker configs. Options must come before this table.\n#[set]\n#\"num.partitions\" = 1\n"
}
