//! Checks that an imported broker starts with what only Kafka's `server.properties` knew: its authorizer, its
//! logins, its retention and its peers (decision 0037).

use std::fs;
use std::io;
use std::path::Path;

use loggos_config::Configs;
use loggos_config::keys::broker::authorizer_class_name;
use loggos_config::keys::topic::retention_ms;
use loggos_protocol::ids::BrokerId;
use serde::{Deserialize, Serialize};

use super::plan::listed;
use crate::start_refusal::StartRefusal;

const FILE: &str = "broker/kafka-import.json";

/// What an import has found.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Findings {
    pub acls: usize,
    pub users: usize,
    /// The lowest broker id, if it is another broker's.
    pub first_broker: Option<BrokerId>,
    /// The topics with segments that the default retention would delete at once.
    pub old_topics: Vec<String>,
    /// False in the imports of earlier versions, whose records an upgrade must not begin to delete.
    pub trusts_kafkas_file: bool,
    /// Kafka's dynamic configs that restrict logins. Secrets are masked.
    pub restrictions: Configs,
}

/// How a server is being started.
pub struct Start<'a> {
    /// The server's static broker configs.
    pub configs: &'a mut Configs,
    /// Whether its cluster requires security.
    pub is_secure: bool,
    /// Whether a listener requires a SASL login.
    pub has_sasl: bool,
    /// Whether clients on other machines can connect.
    pub is_exposed: bool,
    /// Whether it is about to form an ensemble by itself.
    pub is_founding_alone: bool,
    /// The keys among `configs` that come from Kafka's file or variables.
    pub translated: &'a [String],
    /// Whether it has a `server.properties`, in which no retention means Kafka's default.
    pub has_kafkas_file: bool,
}

impl Start<'_> {
    /// Whether a dynamic config would give way to a default, or to the value that it overrode in Kafka.
    fn drops(&self, key: &str, value: &str) -> bool {
        let listener = key.strip_prefix("listener.name.").and_then(|rest| rest.split('.').next());
        if let Some((name, listeners)) = listener.zip(self.configs.get("listeners"))
            && !listeners.to_lowercase().contains(&format!("{name}://"))
        {
            return false;
        }

        let general = loggos_config::scope::split(key).map_or(key, |(_, general)| general.name);
        let set = self.configs.get_key_value(key).or(self.configs.get_key_value(general));
        set.is_none_or(|(name, set)| set != value && self.translated.contains(name))
    }
}

impl Findings {
    pub(super) fn write(&self, data_dir: &Path) -> io::Result<()> {
        // This is the import's staging directory, whose files are all synced before they are moved into
        // place.
        fs::write(data_dir.join(FILE), serde_json::to_vec_pretty(self)?)
    }
}

pub fn is_imported(data_dir: &Path) -> bool {
    data_dir.join(FILE).exists()
}

/// Checks the start of a server on `data_dir`, and returns warnings. Without a configured retention, it
/// suspends the default one if that would delete imported records.
pub fn check_start(data_dir: &Path, start: Start<'_>) -> Result<Vec<String>, StartRefusal> {
    let file = data_dir.join(FILE);
    let findings: Findings = match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.map_err(|error| StartRefusal::Unreadable(file.clone(), error))?,
    };

    if start.is_founding_alone
        && let Some(first) = findings.first_broker
    {
        return Err(StartRefusal::Alone(first));
    }

    let dropped = findings.restrictions.iter().filter(|(key, value)| start.drops(key, value));
    let dropped: Vec<_> = dropped.map(|(key, value)| format!("{key}={value}")).collect();
    if !dropped.is_empty() {
        return Err(StartRefusal::Restrictions { settings: listed(&dropped), file });
    }

    let has_authorizer = start.configs.get(authorizer_class_name.name).is_some_and(|name| !name.is_empty());
    let unenforced = [
        (findings.acls, has_authorizer, "ACLs", "--set authorizer.class.name=… as in Kafka"),
        (findings.users, start.has_sasl, "SCRAM users", "a SASL listener in --set listeners=…"),
    ];
    let mut warnings = Vec::new();
    for (count, is_enforced, noun, remedy) in unenforced {
        if count > 0 && !is_enforced && !start.is_secure {
            let refusal =
                StartRefusal::Open { what: format!("{noun} ({count})"), remedy, file: file.clone() };
            if start.is_exposed {
                return Err(refusal);
            }
            warnings.push(refusal.to_string());
        }
    }

    let has_retention = start.has_kafkas_file && findings.trusts_kafkas_file
        || retention_ms.synonyms.iter().any(|key| start.configs.contains_key(key.name));
    if !findings.old_topics.is_empty() && !has_retention {
        start.configs.insert("log.retention.ms".to_owned(), "-1".to_owned());
        warnings.push(format!(
            "log.retention.ms is -1, because the default of 7 days would delete imported records of {}: set \
             log.retention.hours",
            listed(&findings.old_topics)
        ));
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(
        findings: &Findings,
        configs: &mut Configs,
        change: fn(&mut Start<'_>),
    ) -> Result<usize, StartRefusal> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("broker")).unwrap();
        findings.write(dir.path()).unwrap();
        let translated: Vec<_> = configs.keys().cloned().collect();
        let mut start = Start {
            configs,
            is_secure: false,
            has_sasl: false,
            is_exposed: true,
            is_founding_alone: true,
            translated: &translated,
            has_kafkas_file: false,
        };
        change(&mut start);
        check_start(dir.path(), start).map(|warnings| warnings.len())
    }

    #[test]
    fn an_exposed_server_must_enforce_what_was_imported() {
        let both = Findings { acls: 1, users: 1, ..Findings::default() };
        let mut configs = Configs::new();
        assert!(matches!(
            check(&both, &mut configs, |start| start.has_sasl = true),
            Err(StartRefusal::Open { .. })
        ));
        assert_eq!(check(&both, &mut configs, |start| start.is_exposed = false).unwrap(), 2);
        assert_eq!(check(&both, &mut configs, |start| start.is_secure = true).unwrap(), 0);
        configs.insert("authorizer.class.name".to_owned(), "any".to_owned());
        assert!(matches!(check(&both, &mut configs, |_| {}), Err(StartRefusal::Open { .. })));
        assert_eq!(check(&both, &mut configs, |start| start.has_sasl = true).unwrap(), 0);
    }

    #[test]
    fn a_dynamic_restriction_must_become_static() {
        let auth = |prefix: &str, value: &str| {
            Configs::from([(format!("{prefix}ssl.client.auth"), value.to_owned())])
        };
        let found = Findings { restrictions: auth("listener.name.a.", "required"), ..Findings::default() };
        assert!(matches!(
            check(&found, &mut auth("", "none"), |_| {}),
            Err(StartRefusal::Restrictions { .. })
        ));
        assert!(check(&found, &mut auth("", "required"), |_| {}).is_ok());
        let other_listener = &mut Configs::from([("listeners".to_owned(), "B://:1".to_owned())]);
        assert!(check(&found, other_listener, |_| {}).is_ok());
    }

    #[test]
    fn users_that_were_removed_at_run_time_do_not_return_from_the_file() {
        let jaas = |value: &str| {
            Configs::from([("listener.name.a.plain.sasl.jaas.config".to_owned(), value.to_owned())])
        };
        let found = Findings { restrictions: jaas("***"), ..Findings::default() };
        assert!(check(&found, &mut jaas("user_former"), |_| {}).is_err());
        assert!(check(&found, &mut jaas("user_present"), |start| start.translated = &[]).is_ok());
    }

    #[test]
    fn only_the_default_retention_is_suspended() {
        let old = Findings { old_topics: vec!["t".to_owned()], ..Findings::default() };
        let mut configs = Configs::new();
        assert_eq!(check(&old, &mut configs, |_| {}).unwrap(), 1);
        assert_eq!(configs["log.retention.ms"], "-1");
        let mut configs = Configs::from([("log.retention.hours".to_owned(), "1".to_owned())]);
        assert_eq!((check(&old, &mut configs, |_| {}).unwrap(), configs.len()), (0, 1));
    }
}
