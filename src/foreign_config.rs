//! Merges `--config` and the variables of Kafka's and ZooKeeper's images into a role's options. What
//! [`loggos_translate`] makes of theirs applies only where ours say nothing.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::Path;

use clap::ArgMatches;
use loggos_import::foreign_data;
use loggos_runtime::config_file::ReadError;
use loggos_runtime::data_dir::{self, ADDRESSES_FILE};
use loggos_translate::{
    Finding, Given, Input, Machine, OPTIONS, Origin, Outcome, Rejection, Role, Translation,
};
use toml::{Table, Value};

use crate::config::{self, OptionsError, Origins, RoleOptions};
use crate::settings;

/// The largest file that a setting may name.
const FILE_BYTES_MAX: u64 = 1 << 20;

struct ThisMachine<'a> {
    /// The data directory that Loggos' own options name.
    data_dir: &'a Path,
}

impl Machine for ThisMachine<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let length = std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        if length as u64 > FILE_BYTES_MAX { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
    }

    fn resolve(&self, host: &str) -> Option<IpAddr> {
        Some((host, 0).to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6)?.ip())
    }

    fn has_exposed_registry(&self, data_dir: Option<&Path>) -> bool {
        let saved = |dir: &Path| {
            let all: serde_json::Value =
                serde_json::from_slice(&self.read(&dir.join(ADDRESSES_FILE)).ok()?).ok()?;
            all["coordinator"].as_str()?.parse::<SocketAddr>().ok()
        };
        saved(data_dir.unwrap_or(self.data_dir)).is_some_and(|address| !address.ip().is_loopback())
    }
}

/// The effective options. They must not be used if the translation has errors.
pub fn merge<O: RoleOptions>(
    mut options: O,
    matches: &ArgMatches,
    path: Option<&Path>,
    role: Role,
) -> Result<(O, Translation), OptionsError> {
    let mut file = None;
    let mut is_empty = false;
    if let Some(path) = path {
        let bytes = std::fs::read(path).map_err(|error| ReadError::Io(path.to_owned(), error))?;
        is_empty = bytes.trim_ascii().is_empty()
            && path.extension().is_some_and(|kind| kind == "properties" || kind == "cfg");
        let table = Table::try_from(&options).map_err(OptionsError::Merge)?;
        let keys: Vec<&str> = table.keys().map(String::as_str).collect();
        file = loggos_translate::parse(path, &bytes, &keys)
            .map_err(|error| OptionsError::Properties(path.to_owned(), error))?;
        if file.is_none() {
            options = config::merge_file(options, matches, path, &bytes)?;
        }
    }

    // TOML has no form for a path that is not UTF-8.
    let own_dir = options.common().data_dir.clone();
    options.common().data_dir = own_dir.to_string_lossy().into_owned().into();
    let mut table = Table::try_from(&options).map_err(OptionsError::Merge)?;
    let mut origins = std::mem::take(&mut options.common().origins);
    let given = given(&table, matches, &origins)?;

    let variables = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
    let variables: BTreeMap<_, _> = variables.collect();
    let input = Input {
        role,
        file: file.as_ref(),
        variables: &variables,
        given: &given,
        machine: &ThisMachine { data_dir: &own_dir },
    };
    let mut translation = loggos_translate::translate(&input);
    fit_to_data(&mut translation, &own_dir, role);
    if let Some(path) = path
        && role == Role::Either
        && is_empty
    {
        let origin = Origin::Variable(path.display().to_string());
        translation.findings.push(Finding {
            origin,
            outcome: Outcome::Error(Rejection::Other("the file is empty".to_owned())),
        });
    }

    apply(&translation, &mut table, &mut origins);
    let mut options = O::deserialize(Value::Table(table))?;
    origins.wildcards.extend(config::given_wildcards(matches));
    origins.is_listen_given = origins.locations.contains_key("--listen")
        || (matches.ids().any(|id| id == "listen") && !config::is_unset(matches, "listen"));
    origins.has_file = path.is_some();
    options.common().origins = origins;
    if translation.option("data-dir").is_none() {
        options.common().data_dir = own_dir;
    }
    Ok((options, translation))
}

/// Writes the translated settings into the options, and notes where each comes from.
fn apply(translation: &Translation, table: &mut Table, origins: &mut Origins) {
    let directories = translation.directories.iter().map(|(_, dir)| dir.into());
    origins.kafkas_directories = translation.has_kafkas_file.then(|| directories.collect());

    for Finding { origin, outcome } in &translation.findings {
        let name = match outcome {
            Outcome::Option(flag, text) => {
                let Some(value) = table.get_mut(*flag) else { continue };
                *value = match value {
                    Value::Integer(_) => text.parse().map_or_else(|_| text.as_str().into(), Value::Integer),
                    Value::Boolean(_) => Value::Boolean(text == "true"),
                    Value::Array(_) => text.split(',').collect::<Vec<_>>().into(),
                    _ => text.as_str().into(),
                };
                format!("--{flag}")
            }
            Outcome::Config(key, value) => {
                if let Some(Value::Array(pairs)) = table.get_mut("set") {
                    pairs.push(format!("{key}={value}").into());
                }
                origins.translated.push(key.clone());
                key.clone()
            }
            _ => continue,
        };
        origins.locations.insert(name, origin.location());
    }
    origins.warnings = translation.warnings();
}

/// What flags, `LOGGOS_` variables and the TOML file have set.
fn given(table: &Table, matches: &ArgMatches, origins: &Origins) -> Result<Given, OptionsError> {
    let texts =
        |items: &[Value]| items.iter().filter_map(Value::as_str).map(str::to_owned).collect::<Vec<_>>();
    let option = |flag: &'static str| {
        let text = match table.get(flag)? {
            Value::String(text) => text.clone(),
            Value::Array(items) => texts(items).join(","),
            // Only this switch is read for its value.
            Value::Boolean(false) if flag == "secure" => return None,
            other => other.to_string(),
        };
        let is_set = !config::is_unset(matches, &flag.replace('-', "_"))
            || origins.locations.contains_key(&format!("--{flag}"));
        (is_set && !text.is_empty()).then_some((flag, text))
    };

    let pairs = table.get("set").and_then(Value::as_array).map(|items| texts(items)).unwrap_or_default();
    Ok(Given {
        options: OPTIONS.iter().copied().filter_map(option).collect(),
        configs: settings::parse(&pairs)?,
    })
}

/// A data directory that is in use keeps its meaning, and one of Kafka or ZooKeeper is reported.
fn fit_to_data(translation: &mut Translation, own_dir: &Path, role: Role) {
    let of_variable = |translation: &Translation, flag| {
        let option = translation.option(flag).filter(|(origin, _)| matches!(origin, Origin::Variable(_)));
        option.map(|(_, value)| value.to_owned())
    };

    // Earlier versions ignored the variables.
    if of_variable(translation, "data-dir").is_some_and(|theirs| !foreign_data::is_ours(theirs.as_ref()))
        && foreign_data::is_ours(own_dir)
    {
        for flag in ["data-dir", "log-dirs"] {
            translation.overrule(flag, &format!("{} holds this server's data", own_dir.display()));
        }
    }

    let is_theirs = translation.option("data-dir").is_some();
    let dir = translation.option("data-dir").map_or(own_dir, |(_, dir)| Path::new(dir)).to_owned();
    if let Some(stored) = data_dir::broker_id(&dir)
        && let Some(id) = of_variable(translation, "broker-id")
        && id != stored.to_string()
        && id != "-1"
    {
        translation.overrule("broker-id", &format!("the data directory belongs to broker {stored}"));
    }
    if dir.join("coordinator").is_dir() {
        translation.overrule("coordinator", "the data directory holds a coordination server");
    }

    if foreign_data::is_ours(&dir) {
        // `SharedZooKeeper` keeps empty brokers, which ignore `zookeeper.connect`, from each founding a
        // cluster of their own. This one has its cluster already, or is imported and checked for that at its
        // first start.
        for Finding { outcome, .. } in &mut translation.findings {
            if *outcome == Outcome::Error(Rejection::SharedZooKeeper) {
                *outcome = Outcome::Warning(Rejection::SharedZooKeeper.to_string());
            }
        }
        return;
    }

    for (origin, theirs) in translation.directories.clone() {
        let outcome = match foreign_data::recognise(theirs.as_ref()) {
            // The settings are checked before the data is moved.
            Some(foreign) if is_theirs && role == Role::Either => Outcome::Warning(foreign.to_string()),
            Some(foreign) if is_theirs => Outcome::Error(Rejection::Other(foreign.to_string())),
            Some(foreign) if Path::new(&theirs) != dir => {
                Outcome::Warning(format!("this server starts empty: {foreign}"))
            }
            _ => continue,
        };
        translation.findings.push(Finding { origin, outcome });
    }
}
