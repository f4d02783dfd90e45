//! The TOML file of `loggos apply`. Reading it checks all that can be checked without a cluster.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use loggos_config::Configs;
use loggos_config::change::ConfigResourceType;
use loggos_config::keys::group::errors_deadletterqueue_topic_name as DEAD_LETTER_TOPIC;
use loggos_config::keys::topic::cleanup_policy;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::internal::{AUDIT_TOPIC, KAFKA_TOPICS, MIGRATION_TOPIC, SCHEMAS_TOPIC};
use loggos_runtime::config_file::{Error, Node, Value};
use loggos_runtime::options::topic_name;

use super::declaration::{Declaration, Subject, Topic};
use super::difference::{PARTITIONS, REPLICATION_FACTOR};
use super::values::{self, Fields, entries};
use crate::user::user_name;

/// Far more than the topics of any cluster take. It bounds the reading of a wrong path, such as a device.
const FILE_BYTES_MAX: u64 = 64 << 20;
const CONFIG: &str = "config";
/// A declaration would reset the configs that these are created with.
const OWN_TOPICS: [&str; 3] = [AUDIT_TOPIC, MIGRATION_TOPIC, SCHEMAS_TOPIC];

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("can't read {}: {}", .0.display(), .1)]
    Read(PathBuf, #[source] io::Error),
    #[error("{} is larger than 64 MiB", .0.display())]
    TooLarge(PathBuf),
    #[error("{}: {}", .0.display(), .1)]
    Invalid(PathBuf, #[source] Error),
    #[error("{} must be TOML, not YAML or JSON; `loggos apply --help` has an example", .0.display())]
    OtherFormat(PathBuf),
}

/// A valid file, with its passwords.
#[derive(Debug, Default)]
pub struct DeclaredFile {
    path: PathBuf,
    pub(super) declaration: Declaration,
    /// The line of each subject, and of each of its keys.
    lines: BTreeMap<(Subject, Option<String>), usize>,
    /// The topics by their names with `_` for `.`, in which no two may be equal.
    folded_names: BTreeMap<String, TopicName>,
}

impl DeclaredFile {
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let mut bytes = Vec::new();
        let length = std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| FileError::Read(path.to_owned(), error))?;
        if length as u64 > FILE_BYTES_MAX {
            return Err(FileError::TooLarge(path.to_owned()));
        }
        Self::parse(path, &bytes, &|name| std::env::var(name).ok())
    }

    fn parse(
        path: &Path,
        bytes: &[u8],
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, FileError> {
        let root =
            Node::parse(bytes).map_err(|error| match path.extension().and_then(|end| end.to_str()) {
                Some("yaml" | "yml" | "json") => FileError::OtherFormat(path.to_owned()),
                _ => FileError::Invalid(path.to_owned(), error.without_key()),
            })?;

        let mut file = Self { path: path.to_owned(), ..Self::default() };
        file.add_all(&root, variable).map_err(|error| FileError::Invalid(path.to_owned(), error))?;
        Ok(file)
    }

    /// `FILE: line N` for a key of a subject, or else for the subject, or else only the file.
    pub(super) fn locate(&self, subject: &Subject, key: Option<&str>) -> String {
        let line_of = |key: Option<&str>| self.lines.get(&(subject.clone(), key.map(str::to_owned)));
        match line_of(key).or_else(|| line_of(None)) {
            Some(line) => format!("{}: line {line}", self.path.display()),
            None => self.path.display().to_string(),
        }
    }

    fn add_all(&mut self, root: &Node, variable: &dyn Fn(&str) -> Option<String>) -> Result<(), Error> {
        let sections = Fields::of(root, &["topics", "groups", "users", "acls", "quotas"])?;
        let named = |section| sections.get(section).map_or(Ok(&[][..]), entries);

        for (name, table) in named("topics")? {
            self.add_topic(name, table)?;
        }
        for (id, table) in named("groups")? {
            self.add_group(id, table)?;
        }
        for (name, table) in named("users")? {
            self.add_user(name, table, variable)?;
        }

        for table in listed(sections.get("acls")) {
            for acl in values::acls(table)? {
                self.lines.insert((Subject::Acl(acl.clone()), None), table.line);
                self.declaration.acls.insert(acl);
            }
        }
        for table in listed(sections.get("quotas")) {
            let (entity, quotas) = values::quotas(table)?;
            self.add_subject(Subject::Quota(entity.clone()), table)?;
            self.declaration.quotas.insert(entity, quotas);
        }
        Ok(())
    }

    fn add_subject(&mut self, subject: Subject, table: &Node) -> Result<(), Error> {
        match self.lines.insert((subject, None), table.line) {
            Some(first) => Err(table.error(format!("this is already declared in line {first}"))),
            None => Ok(()),
        }
    }

    fn add_topic(&mut self, name: &str, table: &Node) -> Result<(), Error> {
        let name = topic_name(name).map_err(|rule| table.error(rule))?;
        if KAFKA_TOPICS.iter().chain(&OWN_TOPICS).any(|internal| *internal == name.as_str()) {
            return Err(table.error("the cluster manages this topic itself"));
        }

        let subject = Subject::Topic(name.clone());
        self.add_subject(subject.clone(), table)?;

        // The broker checks a new topic only against those that exist.
        if let Some(other) = self.folded_names.insert(name.as_str().replace('.', "_"), name.clone()) {
            return Err(
                table.error(format!("this name collides with {other}, since . and _ count as the same"))
            );
        }

        check_no_stray_table(table, "topics", name.as_str())?;
        let fields = Fields::of(table, &[PARTITIONS, REPLICATION_FACTOR, CONFIG])?;
        for key in [PARTITIONS, REPLICATION_FACTOR] {
            self.lines
                .extend(fields.get(key).map(|node| ((subject.clone(), Some(key.to_owned())), node.line)));
        }

        let topic = Topic {
            partitions: fields.get(PARTITIONS).map(values::count).transpose()?,
            replication_factor: fields.get(REPLICATION_FACTOR).map(values::count).transpose()?,
            configs: self.read_configs(&subject, &fields, ConfigResourceType::Topic)?,
        };
        self.declaration.topics.insert(name, topic);
        Ok(())
    }

    fn add_group(&mut self, id: &str, table: &Node) -> Result<(), Error> {
        if id.is_empty() {
            return Err(table.error("a group's name is not empty"));
        }
        let subject = Subject::Group(GroupId::from(id));
        self.add_subject(subject.clone(), table)?;

        check_no_stray_table(table, "groups", id)?;
        let configs =
            self.read_configs(&subject, &Fields::of(table, &[CONFIG])?, ConfigResourceType::Group)?;

        // The broker would find this out only once the topic exists.
        let dead_letters = configs.get(DEAD_LETTER_TOPIC.name).map(|name| TopicName::from(name.as_str()));
        let policy = dead_letters
            .and_then(|name| self.declaration.topics.get(&name)?.configs.get(cleanup_policy.name));
        if policy.is_some_and(|policy| policy.contains("compact")) {
            return Err(table.error("its dead-letter topic is compacted, which would drop dead letters"));
        }

        self.declaration.groups.insert(GroupId::from(id), configs);
        Ok(())
    }

    fn add_user(
        &mut self,
        name: &str,
        table: &Node,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), Error> {
        let name = user_name(name).map_err(|rule| table.error(rule))?;
        self.add_subject(Subject::User(name.clone()), table)?;
        check_no_stray_table(table, "users", &name)?;

        // With a directory in front, `-` is a file and not stdin.
        let directory = self.path.parent().filter(|parent| !parent.is_empty());
        let password = values::password(table, directory.unwrap_or(Path::new(".")), variable)?;
        self.declaration.users.insert(name, password);
        Ok(())
    }

    fn read_configs(
        &mut self,
        subject: &Subject,
        fields: &Fields<'_>,
        resource: ConfigResourceType,
    ) -> Result<Configs, Error> {
        let Some(table) = fields.get(CONFIG) else { return Ok(Configs::new()) };
        for node in table.leaves() {
            let name = values::config_name(table, node).to_owned();
            self.lines.insert((subject.clone(), Some(name)), node.line);
        }
        values::configs(table, resource)
    }
}

/// The tables of `[[NAME]]`, or the one of `[NAME]`.
fn listed(section: Option<&Node>) -> &[Node] {
    match section {
        Some(Node { value: Value::List(tables), .. }) => tables,
        Some(table) => std::slice::from_ref(table),
        None => &[],
    }
}

/// Explains the two mistakes that dots cause in TOML: a name without quotes, and a config outside `config`.
fn check_no_stray_table(table: &Node, section: &str, name: &str) -> Result<(), Error> {
    for (key, node) in entries(table)? {
        let is_dotted = key.contains('.') || matches!(node.value, Value::Table(_));
        if is_dotted && !key.eq_ignore_ascii_case(CONFIG) {
            let quotes = format!("a name with dots needs quotes, as in [{section}.\"{name}.{key}\"]");
            return Err(match section {
                "users" => node.error(format!("unknown key; {quotes}")),
                _ => node.error(format!("unknown key; configs belong under '{CONFIG}', and {quotes}")),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PLAIN: &str = r#"
[topics."shop.orders"]
partitions = 12
replication-factor = 3
config."cleanup.policy" = "compact,delete"
config."retention.ms" = 86400000
config."retention.bytes" = 50000000
config."min.cleanable.dirty.ratio" = 0.5
config.preallocate = true

[groups.billing]
config."share.delivery.count.limit" = 10

[users.shop]
password-env = "SET"

[[acls]]
user = "shop"
operations = ["read", "describe-configs"]
resource = "topic"
name = "shop.*"

[[quotas]]
user = "shop"
produce = 10000000
"#;

    const AS_TYPED: &str = r#"
[Topics."shop.orders"]
Partitions = "12"
replication_factor = 3
[Topics."shop.orders".config]
cleanup.policy = ["compact", " delete"]
retention.ms = "1d"
retention.bytes = "50MB"
min.cleanable.dirty.ratio = "0.50"
preallocate = "TRUE"
message.format.version = "2.8"

[groups]
billing = { config = { "share.delivery.count.limit" = "+10" } }

[users."User:shop"]
password_env = "SET"

[acls]
user = "User:shop"
permission = "Allow"
operations = "Read, DESCRIBE_CONFIGS"
resource = "Topic"
name = "shop.*"
host = "*"

[[quotas]]
user = "shop"
produce = "10 MB/s"
"#;

    fn parse(bytes: &[u8]) -> Result<DeclaredFile, FileError> {
        DeclaredFile::parse(Path::new("cluster.toml"), bytes, &|name| {
            (name == "SET").then(|| "hunter2\n".to_owned())
        })
    }

    #[test]
    fn every_spelling_and_encoding_gives_the_same_declaration() {
        let expected = parse(PLAIN.as_bytes()).unwrap().declaration;
        assert_eq!(expected.users["shop"], Some("hunter2".into()));
        assert_eq!(expected.topics[&TopicName::from("shop.orders")].configs["retention.bytes"], "50000000");
        assert_eq!(expected.acls.len(), 2);

        let windows = format!("\u{feff}{}", PLAIN.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [AS_TYPED.as_bytes(), windows.as_bytes(), &utf16] {
            assert_eq!(parse(bytes).unwrap().declaration, expected);
        }
    }

    #[test]
    fn a_key_is_located_at_its_line_or_else_at_that_of_its_subject() {
        let file = parse(PLAIN.as_bytes()).unwrap();
        let topic = Subject::Topic("shop.orders".into());
        assert_eq!(file.locate(&topic, Some("retention.ms")), "cluster.toml: line 6");
        assert_eq!(file.locate(&topic, Some("segment.ms")), "cluster.toml: line 2");
        assert_eq!(file.locate(&Subject::User("other".into()), None), "cluster.toml");
    }

    #[test]
    fn a_mistake_names_its_line_and_never_a_password() {
        let acl = "[[acls]]\nuser = 'a'\nresource = 'topic'\n";
        let cases: &[(&str, usize, &str)] = &[
            ("[topic.a]", 1, "did you mean 'topics'"),
            ("[topics.'a b']", 1, "a topic's name"),
            ("[topics.a.b]", 1, "[topics.\"a.b\"]"),
            ("[topics.a_b]\n[topics.'a.b']", 2, "collides with a_b"),
            ("[topics.a]\npartitions = 0", 2, "from 1 up"),
            ("[topics.a]\nreplication-factor = 40000", 2, "a smaller number"),
            ("[topics.a]\nretention.ms = 1", 2, "configs belong under 'config'"),
            ("[topics.a.config]\nretension.ms = 1", 2, "Unknown topic config name: retension.ms"),
            ("[topics.a.config]\nretention.bytes = '50M'", 2, "ambiguous"),
            ("[topics.a.config]\nsegment.bytes = '4GiB'", 2, "4294967296"),
            ("[topics.a.config]\nsegment.ms = 1\n'segment.ms' = 2", 3, "set twice"),
            ("[groups.g.config]\nretention.ms = 1", 2, "Unknown group config"),
            (
                "[topics.d.config]\ncleanup.policy = 'compact'\n[groups.g]\nconfig.errors.deadletterqueue.topic.name = 'd'",
                3,
                "compacted",
            ),
            ("[users.a]\npassword = 'hunter2'", 2, "password-file or password-env"),
            ("[users.a]\npassword: hunter2", 2, "not TOML"),
            ("[users]\na = 'hunter2'", 2, "expected a table"),
            ("[users.a]\npassword-env = 'hunter2'", 2, "unset or empty"),
            ("[users.a]\npassword-file = 'hunter2'", 2, "a relative path starts at ."),
            ("[users.a]\n[users.'User:a']", 2, "already declared in line 1"),
            (&format!("{acl}operations = 'read'"), 1, "'name' is missing"),
            (&format!("{acl}name = 'a*b'\noperations = 'read'"), 4, "* may only come last"),
            (&format!("{acl}name = 'a'\noperations = []"), 5, "invalid operation"),
            (&format!("{acl}name = 'a'\noperations = 'cluster-action'"), 5, "a topic has no operation"),
            (&format!("{acl}name = 'a'\noperations = 'read'\nhost = '10.0.0.0/33'"), 6, "a network such as"),
            ("[[quotas]]\nproduce = 1", 1, "a quota is for a user"),
            ("[[quotas]]\nuser = 'a'\nconnections = 1", 3, "only of an ip"),
            ("[[quotas]]\nuser = 'a'\nproduce = 0", 3, "from 1 to"),
            ("[[quotas]]\nuser = 'a'\n[[quotas]]\nuser = 'a'", 3, "already declared in line 1"),
        ];
        for &(text, line, expected) in cases {
            let said = parse(text.as_bytes()).expect_err(text).to_string();
            assert!(said.starts_with(&format!("cluster.toml: line {line}: ")), "{text}: {said}");
            assert!(said.contains(expected) && !said.contains("hunter2"), "{text}: {said}");
        }
    }

    proptest! {
        #[test]
        fn no_damaged_declaration_panics(cut in 0..PLAIN.len(), length in 0..20_usize, put in "[a\\[\\].=\"ü\n1 ]{0,4}") {
            let rest = PLAIN.get(cut + length..).unwrap_or_default();
            let _ = parse(format!("{}{put}{rest}", &PLAIN[..cut]).as_bytes());
        }
    }
}
