//! The binary: parses the command line, runs a role or a tool, and returns its exit code (0 success, 1
//! failure, 2 invalid usage).

mod address_space;
mod banner;
mod cli;
mod config;
mod config_check;
mod coordinator;
mod deadline;
mod declared;
mod endpoints;
mod error;
mod first_start;
mod foreign_config;
mod generate;
mod health;
mod help;
mod local_ensemble;
mod panics;
mod reload;
mod roles;
mod security_options;
mod settings;
mod supervisor;
mod temporary;
mod temporary_dir;
mod temporary_options;
mod variables;
mod wildcard;

use std::io::Write;
use std::process::ExitCode;

use loggos_runtime::exit::{self, Failure};
use loggos_runtime::{log_queue, signals, terminal};
use loggos_tools::job::watchdog;
// Only the tests call librdkafka, but Cargo has no optional dev-dependencies.
#[cfg(feature = "librdkafka-tests")]
use rdkafka as _;
// Named only for their features, as Cargo.toml explains.
use {ahash as _, hashbrown as _, rand_09 as _};

fn main() -> ExitCode {
    let code = run();
    log_queue::drain();
    code
}

fn run() -> ExitCode {
    address_space::limit_arenas();
    signals::handle_as_pid_1();

    let arguments = Vec::from_iter(std::env::args_os());
    if let Some((program, rest)) = arguments.split_first()
        && program == watchdog::NAME
    {
        return watchdog::run(rest);
    }

    let command = match cli::parse(arguments) {
        Ok(command) => command,
        Err(cli::Exit::Usage(error)) => error.exit(),
        Err(cli::Exit::Options(error)) => return Failure::usage(error).report(),
        Err(cli::Exit::Timeout(error)) => return Failure::failed(error).report(),
        Err(cli::Exit::Rejected(translation)) => {
            let message =
                "can't start with these settings; `loggos config check` shows what each key becomes";
            loggos_runtime::telemetry::complain_with_list(message, &translation.problems());
            return Failure::Reported(if translation.has_transient_error() { 1 } else { 2 }).report();
        }
    };

    if survives_hangups(&command) {
        signals::survive_hangups();
    }

    match command {
        cli::Command::Serve(options) => {
            let origins = options.common.origins.clone();
            roles::serve(*options).unwrap_or_else(|error| report(&error, &origins))
        }
        cli::Command::Temporary(options, command) => temporary::serve(*options, &command),
        cli::Command::Coordinator(options) => {
            let origins = options.common.origins.clone();
            roles::coordinate(*options).unwrap_or_else(|error| report(&error, &origins))
        }
        cli::Command::Mirror(options) => loggos_mirror::run(&options),
        cli::Command::Migrate(step) => loggos_migrate::run(&step),
        cli::Command::Load(options) => loggos_load::run(&options),
        cli::Command::Agent(options) => loggos_agent::run(&options),
        cli::Command::Import(import) => loggos_import::run(&import, config_check::for_import),
        cli::Command::Generate(artifact) => exit::code(generate::run(&artifact, cli::definition())),
        cli::Command::Check(options, translation) => exit::code(config_check::run(*options, translation)),
        cli::Command::Print(text) => {
            exit::code(terminal::unescaped_stdout().write_all(text.as_bytes()).map_err(Into::into))
        }
        cli::Command::Console(options) => loggos_console::standalone::run(*options),
        cli::Command::Tool(cli::Tool::Client(tool)) => tool.run(),
        cli::Command::Tool(cli::Tool::Access(tool)) => tool.run(),
        cli::Command::Tool(cli::Tool::Operator(tool)) => tool.run(),
        cli::Command::Tool(cli::Tool::Backup(tool)) => tool.run(),
    }
}

/// Servers and the agent reload at SIGHUP. The other services take it for the end of their terminal, if they
/// have one.
fn survives_hangups(command: &cli::Command) -> bool {
    use cli::Command::{Agent, Console, Coordinator, Load, Mirror, Serve};
    match command {
        Serve(_) | Coordinator(_) | Agent(_) => true,
        Console(_) | Load(_) | Mirror(_) => std::fs::File::open("/dev/tty").is_err(),
        _ => false,
    }
}

fn report(error: &error::StartError, origins: &config::Origins) -> ExitCode {
    Failure::of_start(origins.annotate(&error.to_string()), error.is_transient()).report()
}
