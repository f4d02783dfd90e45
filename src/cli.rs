//! Parses the command line, the environment and the config file into a [`Command`].

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use loggos_access::AccessTool;
use loggos_tools::{BrokerConfigCommand, ClientTool, OperatorTool};
use loggos_translate::{Role as Target, Translation};

use crate::config::{self, CoordinatorRoleOptions, RoleOptions, ServeOptions};
use crate::temporary_options::{self, TemporaryArgs};
use crate::{deadline, foreign_config, help};

/// A partitioned log broker that speaks Kafka's protocol, with a Paxos coordinator that speaks
/// ZooKeeper's. Without a command it serves with its defaults.
#[derive(Parser)]
#[command(name = "loggos", version, max_term_width = help::COLUMNS, after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Option<Subcommands>,
}

const EXAMPLES: &str = "Examples:
  loggos                                    one server, data in ./loggos-data
  loggos topic create orders --partitions 12
  echo hello | loggos produce orders
  loggos consume orders --last 10
  loggos serve --temporary -- npm test      a server that ends with your tests
  loggos serve --servers a,b,c              on each of three machines: a cluster
  loggos serve --secure --servers a,b,c     the same with TLS and logins
  loggos serve --coordinator zk:2181/kafka  only a broker, on that coordinator";

#[derive(Subcommand)]
enum Subcommands {
    /// Run a broker and a coordination server (or a broker alone, with --coordinator)
    Serve(Box<ServeArgs>),
    /// Run a coordination server alone, or show and change the coordinator's members
    #[command(after_help = COORDINATOR_EXAMPLES)]
    Coordinator(Box<CoordinatorArgs>),
    /// Serve the web console for a Loggos or Apache Kafka cluster
    Console(Box<loggos_console::standalone::Options>),
    /// Ship log files, syslog, the journal and this machine's metrics to a topic
    Agent(Box<loggos_agent::Options>),
    /// Copy topics from one cluster to another, and keep their offsets
    Mirror(Box<loggos_mirror::Options>),
    /// Move from a running Kafka cluster to Loggos, and back
    #[command(subcommand)]
    Migrate(Box<loggos_migrate::Step>),
    /// Export a topic to Parquet, JSON lines or raw files, each record once
    Load(Box<loggos_load::Options>),
    /// Turn the files of a stopped Kafka or ZooKeeper into a data directory
    #[command(subcommand)]
    Import(loggos_import::Command),
    /// Describe, set and reset the configs of running brokers, or check a server's config file
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Browse and change the registry like a file system, or rebuild a lost one
    #[command(subcommand)]
    Registry(RegistryCommand),
    /// List the metrics of /metrics, with their descriptions
    Metrics,
    /// Write shell completions, man pages, a configuration file, alerts or a dashboard
    #[command(subcommand)]
    Generate(crate::generate::Artifact),
    #[command(flatten)]
    Tool(Tool),
}

#[derive(Subcommand)]
enum ConfigCommand {
    #[command(flatten)]
    Broker(BrokerConfigCommand),
    /// Print what each key of a config file, or of Kafka's and ZooKeeper's variables, becomes, and start
    /// nothing; exits with 2 if a server wouldn't start
    Check {
        /// Equivalent to --config
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,

        #[command(flatten)]
        role: Box<Role<ServeOptions>>,
    },
}

#[derive(Subcommand)]
enum RegistryCommand {
    #[command(flatten)]
    Tree(Box<loggos_tools::RegistryCommand>),
    /// Make a new registry out of the logs of stopped servers that have lost theirs
    Rebuild(Box<loggos_backup::RebuildOptions>),
}

/// A short-lived command.
#[derive(Subcommand)]
pub enum Tool {
    #[command(flatten)]
    Client(ClientTool),
    #[command(flatten)]
    Access(AccessTool),
    #[command(flatten)]
    Operator(OperatorTool),
    #[command(flatten)]
    Backup(loggos_backup::BackupTool),
}

/// A server to run.
#[derive(Args)]
struct ServeArgs {
    #[command(flatten)]
    role: Role<ServeOptions>,

    #[command(flatten)]
    for_tests: TemporaryArgs,
}

/// A coordination server to run, or a command for a running one.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
struct CoordinatorArgs {
    #[command(subcommand)]
    tool: Option<loggos_tools::ensemble::Command>,

    #[command(flatten)]
    role: Role<CoordinatorRoleOptions>,
}

const COORDINATOR_EXAMPLES: &str = "Examples:
  loggos coordinator --servers a:2888,b:2888,c:2888   one of three coordination servers
  loggos coordinator --witness --servers a:2888,b:2888,c:2888   the third, which only votes
  loggos coordinator status --http a:9644             who leads, who follows
  loggos coordinator transfer 2 --http a:9644         make server 2 the leader
  loggos coordinator replace 2 4 --http a:9644        spare 4 votes in place of server 2
  loggos coordinator recover --data-dir DIR           without a majority: what would be lost";

/// A long-running role's options, with `--config` and `--dump-config`.
#[derive(Args)]
struct Role<O: Args> {
    #[command(flatten)]
    options: O,

    /// Read options from this TOML file, server.properties or zoo.cfg; flags and environment variables
    /// override it
    #[arg(long, env = "LOGGOS_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Print the effective options as a TOML file, and exit
    #[arg(long)]
    dump_config: bool,
}

/// The requested command, with every option resolved.
pub enum Command {
    Serve(Box<ServeOptions>),
    /// `serve --temporary`, with the command to run, which may be empty.
    Temporary(Box<ServeOptions>, Vec<OsString>),
    Coordinator(Box<CoordinatorRoleOptions>),
    Console(Box<loggos_console::standalone::Options>),
    Agent(Box<loggos_agent::Options>),
    Mirror(Box<loggos_mirror::Options>),
    Migrate(Box<loggos_migrate::Step>),
    Load(Box<loggos_load::Options>),
    Import(loggos_import::Command),
    Generate(crate::generate::Artifact),
    /// Print what the settings become, and whether a server would start with them.
    Check(Box<ServeOptions>, Translation),
    /// Print this text and exit.
    Print(String),
    Tool(Tool),
}

/// Why there is no command.
pub enum Exit {
    /// Help, the version, or a bad flag (exit code 2).
    Usage(clap::Error),
    /// An invalid config file or option value.
    Options(config::OptionsError),
    /// The settings of Kafka or ZooKeeper with which no server starts.
    Rejected(Translation),
    /// `config check` has given up reading the settings.
    Timeout(deadline::CheckTimeout),
}

/// All commands and their options.
pub fn definition() -> clap::Command {
    help::grouped(help::connection_last(without_empty_defaults(Cli::command())))
}

/// An empty default stands for an absent value, so the help doesn't show it.
fn without_empty_defaults(command: clap::Command) -> clap::Command {
    let hide = |argument: clap::Arg| match argument.get_default_values() {
        [default] if default.is_empty() => argument.hide_default_value(true),
        _ => argument,
    };
    command.mut_args(hide).mut_subcommands(without_empty_defaults)
}

/// Reads the command line, the environment, and the file that they name.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Command, Exit> {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    if arguments.len() == 1 {
        arguments.push("serve".into());
    }

    // The environment may describe a real cluster, which a temporary server must not join.
    let definition = if has_flag(&arguments, "--temporary") {
        definition().mut_subcommand("serve", without_variables)
    } else {
        without_unused_variables(definition(), overridden_variables(&arguments))
    };
    let matches =
        definition.try_get_matches_from(arguments).map_err(without_escape_tip).map_err(Exit::Usage)?;
    let cli = Cli::from_arg_matches(&matches).map_err(Exit::Usage)?;

    let mut role_matches = &matches;
    while let Some((_, inner)) = role_matches.subcommand() {
        role_matches = inner;
    }

    match cli.command {
        Some(Subcommands::Serve(arguments)) => {
            let ServeArgs { role, for_tests } = *arguments;
            if !for_tests.temporary {
                return resolve(role, role_matches, Target::Serve, server);
            }

            // Kafka's and ZooKeeper's variables are not merged either.
            let options =
                temporary_options::with_defaults(role.options, role_matches).map_err(Exit::Options)?;
            Ok(Command::Temporary(Box::new(options), for_tests.command))
        }
        Some(Subcommands::Config(ConfigCommand::Broker(command))) => {
            Ok(Command::Tool(Tool::Client(ClientTool::BrokerConfig(command))))
        }
        Some(Subcommands::Config(ConfigCommand::Check { file, role })) => {
            let Role { options, config, dump_config } = *role;
            if dump_config {
                let role = Role { options, config: file.or(config), dump_config };
                return resolve(role, role_matches, Target::Either, server);
            }

            let matches = role_matches.clone();
            let merge =
                move || foreign_config::merge(options, &matches, file.or(config).as_deref(), Target::Either);
            let merged = deadline::for_check(merge).map_err(Exit::Timeout)?;
            let (options, translation) = merged.map_err(Exit::Options)?;
            Ok(Command::Check(Box::new(options), translation))
        }
        Some(Subcommands::Coordinator(arguments)) => match arguments.tool {
            Some(tool) => Ok(Command::Tool(Tool::Operator(OperatorTool::Ensemble(tool)))),
            None => resolve(arguments.role, role_matches, Target::Coordinator, |options, _| {
                Command::Coordinator(Box::new(options))
            }),
        },
        Some(Subcommands::Registry(RegistryCommand::Tree(command))) => {
            Ok(Command::Tool(Tool::Operator(OperatorTool::Registry(*command))))
        }
        Some(Subcommands::Registry(RegistryCommand::Rebuild(options))) => {
            Ok(Command::Tool(Tool::Backup(loggos_backup::BackupTool::Rebuild(options))))
        }
        Some(Subcommands::Mirror(options)) => Ok(Command::Mirror(options)),
        Some(Subcommands::Migrate(step)) => Ok(Command::Migrate(step)),
        Some(Subcommands::Console(options)) => Ok(Command::Console(options)),
        Some(Subcommands::Load(options)) => Ok(Command::Load(options)),
        Some(Subcommands::Agent(options)) => Ok(Command::Agent(options)),
        Some(Subcommands::Import(import)) => Ok(Command::Import(import)),
        Some(Subcommands::Metrics) => Ok(Command::Print(loggos_runtime::http::metrics::list())),
        Some(Subcommands::Generate(artifact)) => Ok(Command::Generate(artifact)),
        Some(Subcommands::Tool(tool)) => Ok(Command::Tool(tool)),
        None => Err(Exit::Usage(Cli::command().error(
            clap::error::ErrorKind::MissingSubcommand,
            "name a command, or give no argument at all to serve on the defaults",
        ))),
    }
}

/// Drops clap's tip to put `--` before an unknown flag. The flag would become one more name, so a command
/// would act although the flag was meant to hold it back.
fn without_escape_tip(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::StyledStrs(mut tips)) = error.remove(ContextKind::Suggested) {
        tips.retain(|tip| !tip.to_string().starts_with("to pass "));
        if !tips.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
    error
}

/// Whether the flag is among the arguments. What follows `--` is another program's.
fn has_flag(arguments: &[OsString], flag: &str) -> bool {
    let own = arguments.iter().take_while(|word| *word != "--");
    own.filter_map(|word| word.to_str()).any(|word| word.split('=').next() == Some(flag))
}

fn without_variables(command: clap::Command) -> clap::Command {
    command.mut_args(|argument| argument.env(clap::builder::Resettable::Reset))
}

/// The variables that don't apply, because they may name another cluster than a flag does.
fn overridden_variables(arguments: &[OsString]) -> &'static [&'static str] {
    let uses_only_http =
        arguments.get(1).is_some_and(|command| command == "schema" || command == "coordinator");
    if has_flag(arguments, "--profile") {
        &["LOGGOS_BOOTSTRAP", "LOGGOS_CLIENT_CONFIG"]
    } else if uses_only_http && has_flag(arguments, "--http") {
        &["LOGGOS_BOOTSTRAP"]
    } else {
        &[]
    }
}

/// Treats the `overridden` variables as unset, and also an empty one: container files write absent values
/// that way.
fn without_unused_variables(command: clap::Command, overridden: &[&str]) -> clap::Command {
    let is_unused = |name: &std::ffi::OsStr| {
        std::env::var_os(name).is_some_and(|value| value.is_empty())
            || overridden.iter().any(|one| name == *one)
    };
    let unless_unused = |argument: clap::Arg| match argument.get_env().is_some_and(is_unused) {
        true => argument.env(clap::builder::Resettable::Reset),
        false => argument,
    };
    command.mut_args(unless_unused).mut_subcommands(|inner| without_unused_variables(inner, overridden))
}

fn resolve<O: Args + RoleOptions>(
    role: Role<O>,
    matches: &clap::ArgMatches,
    target: Target,
    command: impl FnOnce(O, &Translation) -> Command,
) -> Result<Command, Exit> {
    let (options, translation) = foreign_config::merge(role.options, matches, role.config.as_deref(), target)
        .map_err(Exit::Options)?;
    if translation.has_errors() {
        return Err(Exit::Rejected(translation));
    }

    let command = command(options, &translation);
    if !role.dump_config {
        return Ok(command);
    }

    for warning in &translation.warnings() {
        loggos_runtime::telemetry::complain(warning);
    }
    let text = match &command {
        Command::Serve(options) => config::dump(&**options),
        Command::Coordinator(options) => config::dump(&**options),
        _ => return Ok(command),
    };
    text.map(Command::Print).map_err(Exit::Options)
}

/// A KRaft node that is only a controller runs no broker here either.
fn server(options: ServeOptions, translation: &Translation) -> Command {
    if !translation.is_coordinator_only {
        return Command::Serve(Box::new(options));
    }
    let ServeOptions { common, ensemble, .. } = options;
    Command::Coordinator(Box::new(CoordinatorRoleOptions { common, ensemble, witness: false }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flags_collide_and_each_bootstrap_has_kafkas_name_too() {
        fn check(command: &clap::Command) {
            for argument in
                command.get_arguments().filter(|argument| argument.get_long() == Some("bootstrap"))
            {
                assert!(argument.get_all_aliases().unwrap_or_default().contains(&"bootstrap-server"));
            }
            command.get_subcommands().for_each(check);
        }
        check(&definition());
        definition().debug_assert();
    }

    #[test]
    fn the_first_examples_fit_a_narrow_terminal() {
        assert!(EXAMPLES.lines().all(|line| line.len() <= 80), "{EXAMPLES}");
    }

    #[test]
    fn the_help_lists_each_command_in_exactly_one_group() {
        let mut root = definition();
        let help = root.render_help().to_string();
        let (commands, _) = help.split_once("\nOptions:").expect("the options follow the commands");

        let entries = commands.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let mut listed = Vec::from_iter(entries.filter(|name| !name.is_empty()));
        let mut defined = Vec::from_iter(root.get_subcommands().map(clap::Command::get_name));
        listed.sort_unstable();
        defined.sort_unstable();
        assert_eq!(listed, defined, "the groups are in src/help.rs");
        assert!(commands.lines().all(|line| line.len() <= help::COLUMNS), "{commands}");
    }
}
