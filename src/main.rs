//! The one binary: reads the command line, hands over to a role or a tool, and turns what comes back into an
//! exit code (0 done, 1 failed, 2 invalid usage).

mod agent;
mod banner;
mod cli;
mod client_config;
mod config;
mod config_file;
mod console;
mod endpoints;
mod exit;
mod generate;
mod host_address;
mod http;
mod inspect;
mod json_log;
mod load;
mod mirror;
mod monitor;
mod progress;
mod records;
mod roles;
mod security_options;
mod settings;
mod signals;
mod supervisor;
mod systemd;
mod telemetry;
mod terminal;
mod tools;

use std::io::Write;
use std::process::ExitCode;

fn main() -> ExitCode {
    signals::handle_as_pid_1();
    let command = match cli::parse(std::env::args_os()) {
        Ok(command) => command,
        Err(cli::Exit::Usage(error)) => error.exit(),
        Err(cli::Exit::Sentence(sentence)) => return exit::Failure::Refused(sentence).report(),
    };
    let outcome = match command {
        cli::Command::Serve(options) => {
            let origins = options.common.origins.clone();
            roles::serve(*options).map_err(|refusal| origins.annotate(&refusal))
        }
        cli::Command::Coordinator(options) => {
            let origins = options.common.origins.clone();
            roles::coordinate(*options).map_err(|refusal| origins.annotate(&refusal))
        }
        cli::Command::Mirror(options) => mirror::run(&options),
        cli::Command::Load(options) => load::run(&options),
        cli::Command::Agent(options) => agent::run(&options),
        cli::Command::Console(options) => Ok(exit::run(
            &mut tokio::runtime::Builder::new_multi_thread(),
            console::standalone::run(*options),
        )),
        cli::Command::Generate(artifact) => Ok(exit::code(generate::run(&artifact, cli::definition()))),
        cli::Command::Print(text) => {
            Ok(exit::code(std::io::stdout().write_all(text.as_bytes()).map_err(Into::into)))
        }
        cli::Command::Tool(tool) => {
            telemetry::start_for_tool();
            // Tools are short-lived: one worker thread beside the caller's is plenty for all but `perf`.
            Ok(exit::run(tokio::runtime::Builder::new_multi_thread().worker_threads(2), tools::run(tool)))
        }
    };
    outcome.unwrap_or_else(|refusal| exit::Failure::Refused(refusal).report())
}
