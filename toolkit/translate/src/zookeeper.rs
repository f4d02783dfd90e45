//! A ZooKeeper server's keys: `zoo.cfg` with `myid`, the system properties of its JVM, and the variables of
//! the images zookeeper, confluentinc/cp-zookeeper and bitnami/zookeeper.
//!
//! Keys are compared by their letters and digits, so that `tickTime` is `ZOO_TICK_TIME`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use loggos_trust::client::properties::java_entries;

use crate::ensemble::{self, Voter};
use crate::finding::Origin;
use crate::translator::{File, Setting, Translator, host_and_port, is_service_link, system_properties};
use crate::unknown;

/// Keys that are an option, each with the least value of a number, or `None` for a switch.
const OPTIONS: [(&str, &str, Option<i32>); 5] = [
    ("enforceQuota", "enforce-quota", None),
    ("maxClientCnxns", "connections-per-address", Some(0)),
    ("readonlymode.enabled", "read-only-mode", None),
    ("reconfigEnabled", "reconfig-enabled", None),
    ("znode.container.checkIntervalMs", "unused-check-ms", Some(1)),
];
pub(crate) const MAX_BUFFER: &str = "jute.maxbuffer";
/// From ZooKeeper's default, which brokers need, to the largest entry of the coordinator's log.
pub const MAX_BUFFER_BYTES: RangeInclusive<usize> = 0xf_ffff..=8 << 20;
const SUPER_DIGEST: &str = "DigestAuthenticationProvider.superDigest";
/// The other keys that are translated.
const KEYS: [&str; 11] = [
    MAX_BUFFER,
    "clientPort",
    "clientPortAddress",
    "dataDir",
    "dataLogDir",
    "dynamicConfigFile",
    "maxSessionTimeout",
    "minSessionTimeout",
    "quorumListenOnAllIPs",
    "tickTime",
    SUPER_DIGEST,
];
const LEASES: &str = "see --heartbeat-ms and --lease-ms";
const SNAPSHOTS: &str = "snapshots and logs are sized and removed automatically";
const JVM: &str = "it is for the JVM or ZooKeeper's scripts";
/// How the keys begin that need no warning, each with the reason.
const WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("admin.enableServer", "see --http-listen"),
    ("admin.serverPort", "see --http-listen"),
    ("adminServer", "see --http-listen"),
    ("autopurge", SNAPSHOTS),
    ("confDir", JVM),
    ("digest.enabled", "servers always compare their states"),
    ("electionAlg", LEASES),
    ("extendedTypesEnabled", "containers and TTL nodes are always there"),
    ("heapSize", JVM),
    ("home", JVM),
    ("initLimit", LEASES),
    ("jmx", JVM),
    ("log4j", JVM),
    ("logDir", JVM),
    ("logLevel", "see --log"),
    ("metricsProvider", "metrics are served on the HTTP port"),
    ("peerType", "the server's line decides"),
    ("preAllocSize", SNAPSHOTS),
    ("snapCount", SNAPSHOTS),
    ("standaloneEnabled", "a single server can always grow"),
    ("syncLimit", LEASES),
    ("version", JVM),
];
/// Security switches that do nothing while they are off.
const SWITCHES: [&str; 14] = [
    "client.portUnification",
    "enableAuth",
    "enableQuorumAuth",
    "enforce.auth.enabled",
    "fips-mode",
    "portUnification",
    "quorum.auth.enableSasl",
    "quorum.auth.learnerRequireSasl",
    "quorum.auth.serverRequireSasl",
    "saslEnabled",
    "sessionRequireClientSASLAuth",
    "sslQuorum",
    "tlsClientEnable",
    "tlsQuorumEnable",
];
const PREFIXES: [&str; 2] = ["ZOO_", "ZOOKEEPER_"];
/// Variables whose key is not their name, without the prefix.
const RENAMED: [(&str, &str); 4] =
    [("MY_ID", "myid"), ("PORT", "clientPort"), ("PORT_NUMBER", "clientPort"), ("SERVER_ID", "myid")];
/// The variables from which ZooKeeper's JVM takes options.
const JVM_OPTIONS: [&str; 6] =
    ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "JVMFLAGS", "KAFKA_OPTS", "SERVER_JVMFLAGS", "_JAVA_OPTIONS"];
/// The files beside `zoo.cfg` that set those variables.
const JVM_FILES: [&str; 2] = ["java.env", "zookeeper-env.sh"];
/// The session timeouts that ZooKeeper allows by default, in ticks.
const SESSION_TICKS: [i32; 2] = [2, 20];
/// The minimum that clients other than ours get without an option.
const USUAL_SESSION_MIN_MS: i32 = 4000;

fn squashed(key: &str) -> String {
    key.chars().filter(char::is_ascii_alphanumeric).map(|sign| sign.to_ascii_lowercase()).collect()
}

fn names() -> impl Iterator<Item = &'static str> {
    KEYS.into_iter().chain(OPTIONS.map(|(key, ..)| key)).chain(SWITCHES)
}

pub(crate) fn is_key(name: &str) -> bool {
    names().chain(["initLimit", "syncLimit", "secureClientPort"]).any(|key| key == name)
        || server_id(name).is_some()
}

fn server_id(key: &str) -> Option<i32> {
    key.strip_prefix("server.")?.parse().ok()
}

/// Whether the variables are those of a ZooKeeper server's container.
pub(crate) fn is_image(variables: &BTreeMap<String, String>) -> bool {
    let is_broker = |name: &String| {
        name.starts_with("KAFKA_") && (name.ends_with("LISTENERS") || name.ends_with("_CONNECT"))
    };
    let is_server = |name: &String| name.starts_with("ZOO_") || name == "ZOOKEEPER_CLIENT_PORT";
    // Beside a broker, they only say where it connects.
    variables.iter().any(|(name, value)| is_server(name) && !is_service_link(name, value))
        && !variables.keys().any(is_broker)
}

/// The settings by their squashed keys, and each key's own spelling.
struct Keys<'a, 'b> {
    translator: &'a mut Translator<'b>,
    spellings: BTreeMap<String, String>,
    servers: BTreeMap<i32, Setting>,
}

impl Keys<'_, '_> {
    fn add(&mut self, key: &str, setting: Setting) {
        let key = key.trim_prefix("zookeeper.");
        if let Some(id) = server_id(key) {
            let why = format!("replaced by {}", setting.origin.location());
            if let Some(earlier) = self.servers.insert(id, setting) {
                self.translator.no_effect(&earlier.origin, why);
            }
        } else {
            self.spellings.insert(squashed(key), key.to_owned());
            self.translator.add(&squashed(key), setting);
        }
    }

    fn take(&mut self, key: &str) -> Option<Setting> {
        self.translator.take(&squashed(key))
    }

    /// Adds the system properties that are ZooKeeper's, or that name a JAAS file.
    fn add_jvm_options(&mut self, options: &str, origin: impl Fn(&str) -> Origin) {
        for (name, value) in system_properties(options) {
            if name.starts_with("zookeeper.") || name.starts_with("java.security.auth.") || is_key(name) {
                self.add(name, Setting { origin: origin(name), value: value.to_owned() });
            }
        }
    }

    fn add_file(&mut self, file: &File) {
        for name in JVM_FILES {
            let path = file.path.with_file_name(name);
            let text = match self.translator.read(&path) {
                Ok(text) => text,
                // ZooKeeper would apply the file's options, which may be about security.
                Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                    self.translator.reject(&Origin::Variable(path.display().to_string()), error);
                    continue;
                }
                Err(_) => continue,
            };

            for (line, options) in
                (1..).zip(text.lines()).filter(|(_, text)| !text.trim_start().starts_with('#'))
            {
                let file = path.display().to_string();
                self.add_jvm_options(options, |key| Origin::Line {
                    file: file.clone(),
                    line,
                    key: key.to_owned(),
                });
            }
        }

        for entry in &file.entries {
            self.add(&entry.key, Setting::of_entry(&file.path, entry));
        }

        let Some(dynamic) = self.take("dynamicConfigFile") else { return };
        let path = Path::new(&dynamic.value);
        let bytes = self.translator.input.machine.read(path);
        match bytes.and_then(|bytes| java_entries(&bytes).map_err(std::io::Error::other)) {
            Ok(entries) => {
                self.translator.no_effect(&dynamic.origin, "its servers are read, and it is never written");
                for entry in &entries {
                    self.add(&entry.key, Setting::of_entry(path, entry));
                }
            }
            Err(error) => {
                self.translator.reject(&dynamic.origin, format!("can't read {}: {error}", dynamic.value))
            }
        }
    }

    fn add_variables(&mut self) {
        let variables = self.translator.input.variables;
        for (name, value) in
            variables.iter().filter(|(name, value)| !value.is_empty() && !is_service_link(name, value))
        {
            let Some(rest) = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) else { continue };
            let words = value.split(|sign: char| sign.is_whitespace()).filter(|word| !word.is_empty());
            if rest == "CFG_EXTRA" || rest == "SERVERS" && value.contains('=') {
                for (key, value) in words.map(|word| word.split_once('=').unwrap_or((word, ""))) {
                    self.add(key, Setting::of_variable(&format!("{name} ({key})"), value));
                }
            } else if rest == "SERVERS" {
                let servers = value.split([',', ';', ' ']).filter(|server| !server.is_empty());
                for (position, server) in (1..).zip(servers) {
                    let with_id =
                        server.rsplit_once("::").and_then(|(server, id)| Some((server, id.parse().ok()?)));
                    let (server, id) = with_id.unwrap_or((server, position));
                    self.servers.insert(id, Setting::of_variable(name, server));
                }
            } else {
                let key = RENAMED.iter().find(|(own, _)| *own == rest).map_or(rest, |(_, key)| *key);
                self.add(key.trim_prefix("CFG_"), Setting::of_variable(name, value));
            }
        }
    }
}

/// `is_alone`: no broker shares the variables.
pub(crate) fn translate(translator: &mut Translator<'_>, file: Option<&File>, is_alone: bool) {
    let variables = translator.input.variables;
    let mut keys = Keys { translator, spellings: BTreeMap::new(), servers: BTreeMap::new() };
    if let Some(file) = file {
        keys.add_file(file);
    }
    if is_image(variables) {
        keys.add_variables();
    }
    for name in JVM_OPTIONS.into_iter().filter(|name| is_alone || name.ends_with("JVMFLAGS")) {
        let options = keys.translator.jvm_options(name);
        keys.add_jvm_options(&options, |key| Origin::Variable(format!("{name} ({key})")));
    }

    let data_dir = directories(&mut keys);
    let own_client_address = servers(&mut keys, data_dir);
    client_address(&mut keys, own_client_address);
    sessions(&mut keys);

    for (key, flag, min) in OPTIONS {
        let Some(setting) = keys.take(key) else { continue };
        let value = match min {
            Some(min) => keys.translator.number(&setting, min).map(|number| number.to_string()),
            None => Some(["true", "yes"].contains(&setting.value.to_ascii_lowercase().as_str()).to_string()),
        };
        if let Some(value) = value {
            keys.translator.option(&setting.origin, flag, value);
        }
    }
    if let Some(setting) = keys.take(MAX_BUFFER) {
        max_buffer(keys.translator, &setting);
    }
    if let Some(setting) = keys.take(SUPER_DIGEST) {
        keys.translator.option(&setting.origin, "super-digest", &setting.value);
    }

    // The keys that are left have no translation.
    let Keys { translator, spellings, .. } = keys;
    for (key, setting) in std::mem::take(&mut translator.settings) {
        let origin = &setting.origin;
        if let Some((_, why)) =
            WITHOUT_EFFECT.iter().find(|(start, _)| key.starts_with(&squashed(start)) && !key.contains("ssl"))
        {
            translator.no_effect(origin, why);
        } else if setting.value.is_empty()
            || setting.is_false() && SWITCHES.iter().any(|name| squashed(name) == key)
        {
            translator.no_effect(origin, "it turns nothing on");
        } else if key == "skipacl" {
            translator.warn(origin, "ACLs are always checked");
        } else if key.starts_with("4lw") {
            translator.warn(
                origin,
                "there is no such list: all four-letter words but dump, wchc and wchp respond, unless --secure is given",
            );
        } else {
            unknown::report(translator, origin, &spellings[&key], names());
        }
    }
}

/// Java reads the number in hexadecimal too, and ignores anything else.
pub(crate) fn max_buffer(translator: &mut Translator<'_>, Setting { origin, value }: &Setting) {
    let parsed = value.strip_prefix("0x").map_or_else(|| value.parse(), |hex| usize::from_str_radix(hex, 16));
    let Ok(bytes) = parsed else {
        translator.warn(origin, format!("'{value}' is no number, and is ignored; give --jute-maxbuffer"));
        return;
    };

    let (least, most) = MAX_BUFFER_BYTES.into_inner();
    translator.option(origin, "jute-maxbuffer", bytes.clamp(least, most));
    if !MAX_BUFFER_BYTES.contains(&bytes) {
        translator.warn(origin, format!("the limit of requests must be from {least} to {most} bytes"));
    }
}

/// Returns `dataDir`.
fn directories(keys: &mut Keys<'_, '_>) -> Option<PathBuf> {
    let data = keys.take("dataDir");
    let logs = keys.take("dataLogDir");
    if let Some(data) = &data {
        keys.translator.option(&data.origin, "data-dir", &data.value);
    }
    if let Some(logs) = &logs {
        keys.translator.warn(&logs.origin, "Loggos keeps its log in the data directory too");
    }

    let all = data.iter().chain(&logs).map(|setting| (setting.origin.clone(), setting.value.clone()));
    keys.translator.translation.directories.extend(all);
    data.map(|setting| setting.value.into())
}

/// `HOST:PEER_PORT:ELECTION_PORT[:ROLE][;[HOST:]CLIENT_PORT]`
struct Server {
    host: String,
    ports: [u16; 2],
    is_observer: bool,
    client: Option<String>,
}

fn server(text: &str) -> Option<Server> {
    let (addresses, client) =
        text.split_once(';').map_or((text, None), |(peer, client)| (peer, Some(client)));
    let is_observer = addresses.ends_with(":observer");

    // Of several addresses, the first is used.
    let first = addresses.split('|').next()?.trim_end_matches(":observer").trim_end_matches(":participant");
    let (rest, election) = host_and_port(first)?;
    let (host, peer) = host_and_port(rest)?;
    let client = client.map(str::trim).filter(|client| !client.is_empty()).map(str::to_owned);
    Some(Server { host: host.to_owned(), ports: [peer, election], is_observer, client })
}

/// Translates the `server.N` lines. Returns the client address in this server's line.
fn servers(keys: &mut Keys<'_, '_>, data_dir: Option<PathBuf>) -> Option<Setting> {
    let given_id = keys.take("myid");
    let all_ips = keys.take("quorumListenOnAllIPs");
    let translator = &mut *keys.translator;
    let mut servers = BTreeMap::new();
    for setting in given_id.iter().chain(&all_ips) {
        translator.no_effect(&setting.origin, "it only decides where this server listens");
    }

    for (id, setting) in &keys.servers {
        match server(&setting.value) {
            Some(server) => {
                servers.insert(*id, (&setting.origin, server));
            }
            None => translator.reject(&setting.origin, "expected HOST:PORT:PORT, as in zoo1:2888:3888"),
        }
    }

    let first = servers.values().next()?.0;
    let dirs = data_dir.into_iter().chain(translator.given("data-dir").map(PathBuf::from));
    let stored = dirs.filter_map(|dir| translator.read(&dir.join("myid")).ok()).next();
    let id = given_id.map(|setting| setting.value).or(stored).and_then(|text| text.trim().parse().ok());
    let own = if servers.len() == 1 { servers.values().next() } else { id.and_then(|id| servers.get(&id)) };
    let client = own.and_then(|(origin, server)| {
        Some(Setting { origin: (*origin).clone(), value: server.client.clone()? })
    });

    if servers.len() == 1 {
        translator.no_effect(first, "the ensemble has one server");
        return client;
    }
    if ensemble::is_given(translator, first) {
        return client;
    }

    // Containers write 0.0.0.0 in their own line, and the others know them by their host names.
    let has_names = servers.values().any(|(_, server)| server.host.contains(char::is_alphabetic));
    let mut own_name: Option<String> = None;
    if let Some((origin, server)) = own
        && server.host == "0.0.0.0"
        && has_names
        && let Some(name) = translator.input.variables.get("HOSTNAME").cloned()
    {
        translator.warn(origin, format!("the ensemble forms only if the others name this server {name}"));
        own_name = Some(name);
    }

    let voters = servers.iter().filter(|(_, (_, server))| !server.is_observer);
    let voters = voters.map(|(number, (_, server))| Voter {
        id: Some(*number),
        host: match &own_name {
            Some(name) if id == Some(*number) => name.clone(),
            _ => server.host.clone(),
        },
        port: server.ports[0],
    });
    ensemble::form(translator, first, voters.collect(), id);
    for (origin, _) in servers.values().filter(|(origin, _)| *origin != first) {
        translator.no_effect(origin, format!("the ensemble is translated at {}", first.location()));
    }

    let Some((origin, own)) = own else {
        if translator.given("peer-listen").is_none() {
            translator.reject(first, "the file myid in dataDir must hold the number of one of the servers");
        }
        return None;
    };
    if own.is_observer {
        translator
            .warn(origin, "there are no observers: this server joins as a voter or a spare (--grow-to)");
    }

    let host = if all_ips.is_some_and(|setting| !setting.is_false()) { "" } else { own.host.as_str() };
    if let Some(mut address) = translator.listen_address(origin, host, own.ports[0]) {
        translator.option(origin, "peer-listen", address);
        address.set_port(own.ports[1]);
        translator.option(origin, "bulk-listen", address);
    }
    client
}

fn client_address(keys: &mut Keys<'_, '_>, of_server: Option<Setting>) {
    let port = keys.take("clientPort");
    let host = keys.take("clientPortAddress");
    let translator = &mut *keys.translator;
    if let Some(host) = &host {
        translator.no_effect(&host.origin, "it is a part of --coordinator-listen");
    }
    if let Some(port) = &port
        && of_server.is_some()
    {
        translator.no_effect(&port.origin, "this server's line has the client port");
    }

    let Some(setting) = of_server.or(port) else { return };
    let general = host.as_ref().map_or("", |host| host.value.as_str());
    let parsed = host_and_port(&setting.value).or_else(|| Some((general, setting.value.parse().ok()?)));
    let Some((host, port)) = parsed else {
        translator.reject(&setting.origin, format!("expected a port, found '{}'", setting.value));
        return;
    };

    if let Some(address) = translator.listen_address(&setting.origin, host, port) {
        translator.option(&setting.origin, "coordinator-listen", address);
    }
}

fn sessions(keys: &mut Keys<'_, '_>) {
    let tick = keys.take("tickTime").and_then(|tick| Some((keys.translator.number(&tick, 1)?, tick.origin)));
    let mut is_tick_used = false;
    let limits = [("minSessionTimeout", "session-min-ms"), ("maxSessionTimeout", "session-max-ms")];
    for ((key, flag), ticks) in limits.into_iter().zip(SESSION_TICKS) {
        let set = keys.take(key).and_then(|limit| Some((keys.translator.number(&limit, -1)?, limit.origin)));
        match (set, &tick) {
            (Some((ms @ 1.., origin)), _) => keys.translator.option(&origin, flag, ms),
            (set, tick) => {
                if let Some((_, origin)) = set {
                    keys.translator.no_effect(&origin, "tickTime decides");
                }

                let derived = tick.as_ref().map(|(ms, origin)| (ms.saturating_mul(ticks), origin));
                // Left to the default, brokers keep their shorter sessions.
                let is_default = |ms| flag == "session-min-ms" && ms == USUAL_SESSION_MIN_MS;
                if let Some((ms, origin)) = derived.filter(|(ms, _)| !is_default(*ms)) {
                    keys.translator.option(origin, flag, ms);
                    is_tick_used = true;
                }
            }
        }
    }

    if !is_tick_used && let Some((_, origin)) = tick {
        keys.translator.no_effect(&origin, LEASES);
    }
}
