//! `loggos config check`: what each key of Kafka or ZooKeeper becomes, and whether a server would start.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_broker::BrokerError;
use loggos_broker::authentication::{AuthenticationSettings, ReloadableConfigs};
use loggos_broker::config::BrokerConfig;
use loggos_broker::config::keys::stored_only_key;
use loggos_broker::lifecycle::check_directory_paths;
use loggos_broker::listeners::{ListenerSpec, SecurityProtocol};
use loggos_broker::security::authorizer::{AuthorizerConfig, SuperUsersError};
use loggos_import::foreign_data;
use loggos_runtime::exit::Failure;
use loggos_runtime::terminal;
use loggos_translate::{Outcome, Rejection, Translation};

use crate::config::ServeOptions;
use crate::declared::Declared;
use crate::error::StartError;
use crate::{cli, deadline, roles, variables};

/// What the check prints.
struct Report {
    lines: Vec<String>,
    is_valid: bool,
}

pub fn run(options: ServeOptions, translation: Translation) -> Result<(), Failure> {
    let report = deadline::for_check(move || check(&options, &translation)).map_err(Failure::failed)?;

    let mut out = terminal::stdout();
    let written = report.lines.iter().try_for_each(|line| writeln!(out, "{line}"));
    if report.is_valid { Ok(written?) } else { Err(Failure::Reported(2)) }
}

/// The configs of `--set` and the TOML file that have no effect. The translation reports its own.
fn stored_only_lines(options: &ServeOptions) -> impl Iterator<Item = String> {
    let names = options.set.iter().filter_map(|pair| Some(pair.split_once('=')?.0));
    let own = names.filter(|name| !options.common.origins.translated.iter().any(|other| other == name));
    own.filter_map(|name| Some(format!("{:8} {name}: {}", "unused", stored_only_key(name)?.doc)))
}

fn check(options: &ServeOptions, translation: &Translation) -> Report {
    let mut lines: Vec<_> = translation.findings.iter().map(|finding| finding.with_level()).collect();
    lines.extend(stored_only_lines(options));
    lines.extend(
        variables::warnings(Some(options)).iter().map(|warning| format!("{:8} {warning}", "warning")),
    );

    let mut errors = Vec::new();
    if !translation.has_errors() {
        // The translation has reported what is in Kafka's own directory.
        if translation.option("data-dir").is_none() || foreign_data::is_ours(&options.common.data_dir) {
            errors.extend(roles::check_data(&options.common).err());
        }
        match check_broker(options) {
            Ok(hung) => lines.extend(hung.iter().map(|path| {
                format!(
                    "{:8} the mount of {} does not respond; a server starts without it",
                    "warning",
                    path.display()
                )
            })),
            Err(error) => errors.push(error),
        }
        errors.extend(Declared::read(options).err());
    }

    let annotated = errors.iter().map(|error| options.common.origins.annotate(&error.to_string()));
    lines.extend(annotated.map(|error| format!("{:8} {error}", "error")));
    let is_valid = errors.is_empty() && !translation.has_errors();
    let role = if translation.is_coordinator_only { "coordinator" } else { "serve" };
    lines.push(match (is_valid, options.common.origins.has_file) {
        (false, _) => "A server doesn't start with these settings.".to_owned(),
        (true, true) => format!("These settings are valid for `loggos {role}`."),
        (true, false) => format!(
            "No config file was read; the flags and variables alone are valid for `loggos {role}`. To check a \
             file, name it, as in `loggos config check /etc/loggos/loggos.toml`."
        ),
    });
    Report { lines, is_valid }
}

/// Checks a `server.properties` as `config check` does, for `loggos import kafka --config`.
pub fn for_import(file: &Path) -> Result<loggos_import::kafka::Settings, Failure> {
    let words = ["loggos", "config", "check", "--"].map(std::ffi::OsString::from);
    let (options, translation) = match cli::parse(words.into_iter().chain([file.into()])) {
        Ok(cli::Command::Check(options, translation)) if translation.has_kafkas_file => {
            (options, translation)
        }
        Err(cli::Exit::Options(error)) => return Err(Failure::usage(error)),
        Err(cli::Exit::Usage(error)) => return Err(Failure::usage(error)),
        Err(cli::Exit::Timeout(error)) => return Err(Failure::failed(error)),
        _ => return Err(Failure::Usage(format!("--config: {} has no settings of Kafka", file.display()))),
    };

    // `SharedZooKeeper` keeps empty brokers from each founding a cluster of their own. It doesn't apply to
    // an imported directory, which has its own check for that at its first start.
    let refused = translation.findings.iter().filter(
        |finding| matches!(&finding.outcome, Outcome::Error(why) if *why != Rejection::SharedZooKeeper),
    );
    let mut errors: Vec<_> = refused.map(ToString::to_string).collect();
    errors.extend(
        check_broker(&options).err().map(|error| options.common.origins.annotate(&error.to_string())),
    );
    Ok(loggos_import::kafka::Settings {
        directories: options.common.origins.kafkas_directories.unwrap_or_default(),
        errors,
    })
}

/// Checks the paths, and reads the configs and stores, as a starting broker does. Returns the log directories
/// that hang.
fn check_broker(options: &ServeOptions) -> Result<Vec<PathBuf>, StartError> {
    let broker = roles::broker_options(options)?;
    let configs = BrokerConfig::from_startup(broker.configs.clone()).map_err(BrokerError::from)?;
    let hung = check_directory_paths(&broker, configs.loggos_disk_timeout)?;

    let policy = AuthorizerConfig::new(&configs.super_users, false).map_err(BrokerError::from)?;

    let listeners = broker.listeners()?;
    let is_exposed = |listener: &ListenerSpec| {
        !listener.listen.ip().is_loopback()
            || listener.protocol.is_some_and(|one| one != SecurityProtocol::Plaintext)
    };
    if policy.is_super_user("ANONYMOUS") && listeners.iter().any(is_exposed) {
        return Err(BrokerError::from(SuperUsersError::Anonymous).into());
    }

    let reloadable = Arc::new(ReloadableConfigs::new(&configs.sources().startup, &broker.config_files));
    AuthenticationSettings::read_all(&reloadable, &listeners, true).map_err(BrokerError::from)?;
    Ok(hung)
}
