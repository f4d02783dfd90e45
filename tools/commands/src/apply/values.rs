//! Reads the parts of the file that aren't tables of fixed keys: configs, passwords, ACLs and quotas. Each
//! error names its line, and none repeats what may be a password.

use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;

use loggos_config::Configs;
use loggos_config::change::{Change, ConfigResourceType};
use loggos_protocol::acl::{
    Acl, CLUSTER_NAME, HostPattern, Operation, Permission, ResourcePattern, ResourceType, WILDCARD,
};
use loggos_protocol::quota::{CLIENT_ID, ClientEntity, DEFAULT, IP, QuotaType, USER};
use loggos_runtime::config_file::{Error, Node, Value, match_keys};
use loggos_runtime::{config_units, size};
use loggos_trust::password::Password;
use serde::Deserialize;

use super::declaration::{self, Quotas};
use crate::user::{read_password, topic_pattern, user_name};

/// The keys of the quotas, which are the flags of `loggos quota set`.
const QUOTAS: [(&str, QuotaType); 5] = [
    ("produce", QuotaType::Produce),
    ("consume", QuotaType::Fetch),
    ("request-percentage", QuotaType::Request),
    ("mutations", QuotaType::Mutation),
    ("connections", QuotaType::Connection),
];

/// The entries of a table. The error doesn't quote another value.
pub fn entries(table: &Node) -> Result<&[(String, Node)], Error> {
    match &table.value {
        Value::Table(entries) => Ok(entries),
        _ => Err(table.error(format!("expected a table, as in [{}]", table.key))),
    }
}

/// A table with fixed keys.
pub struct Fields<'a> {
    table: &'a Node,
    found: Vec<(&'static str, &'a Node)>,
}

impl<'a> Fields<'a> {
    pub fn of(table: &'a Node, known: &[&'static str]) -> Result<Self, Error> {
        entries(table)?;
        Ok(Self { table, found: match_keys(table, known)? })
    }

    pub fn get(&self, key: &str) -> Option<&'a Node> {
        self.found.iter().find(|(name, _)| *name == key).map(|(_, node)| *node)
    }

    fn require(&self, key: &str) -> Result<&'a Node, Error> {
        self.get(key).ok_or_else(|| self.table.error(format!("the key '{key}' is missing")))
    }
}

fn text(node: &Node) -> Result<String, Error> {
    Ok(String::deserialize(node)?.trim().to_owned())
}

/// A whole number from 1 up.
pub fn count<T: TryFrom<i64>>(node: &Node) -> Result<T, Error> {
    let number = i64::deserialize(node)?;
    if number < 1 {
        return Err(node.expected("a whole number from 1 up"));
    }
    T::try_from(number).map_err(|_| node.expected("a smaller number"))
}

/// The name of a config below `table`, whether its dots were in quotes or not.
pub fn config_name<'a>(table: &Node, config: &'a Node) -> &'a str {
    config.key.get(table.key.len() + 1..).unwrap_or_default()
}

/// The configs of a topic or a group, as the broker stores them.
pub fn configs(table: &Node, resource: ConfigResourceType) -> Result<Configs, Error> {
    entries(table)?;

    let mut configs = Configs::new();
    for node in table.leaves() {
        let name = config_name(table, node);
        if configs.contains_key(name) {
            return Err(node.error("this config is set twice"));
        }

        let typed = match &node.value {
            Value::Integer(number, _) => number.to_string(),
            _ => Vec::<String>::deserialize(node)?.join(","),
        };
        let value = config_units::to_number(name, &typed).map_err(|error| node.error(error))?;
        configs =
            resource.change(configs, [(name, Change::Set(&value))]).map_err(|error| node.error(error))?;
    }
    Ok(configs)
}

/// The password of a user's table, if it names one. A relative path starts at `directory`.
pub fn password(
    table: &Node,
    directory: &Path,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<Password>, Error> {
    if let Some((_, node)) = entries(table)?.iter().find(|(key, _)| key.eq_ignore_ascii_case("password")) {
        return Err(node.error("no password belongs in this file; give password-file or password-env"));
    }

    // Neither the path nor the variable's name is quoted: by mistake, it may be the password itself.
    let fields = Fields::of(table, &["password-file", "password-env"])?;
    match (fields.get("password-file"), fields.get("password-env")) {
        (None, None) => Ok(None),
        (Some(_), Some(second)) => Err(second.error("give password-file or password-env, but not both")),
        (Some(node), None) => match read_password(&directory.join(text(node)?)) {
            Ok(password) => Ok(Some(password)),
            Err(error) => {
                Err(node.error(format!("{error}; a relative path starts at {}", directory.display())))
            }
        },
        (None, Some(node)) => {
            let value = Password::from(variable(&text(node)?).unwrap_or_default());
            match value.expose().trim() {
                "" => Err(node.error("this environment variable is unset or empty")),
                line if line.contains(char::is_control) => {
                    Err(node.error("expected one line with the password"))
                }
                line => Ok(Some(line.into())),
            }
        }
    }
}

/// The ACLs of one `[[acls]]`. One that could never match is refused, as by `loggos acl`.
pub fn acls(table: &Node) -> Result<Vec<Acl>, Error> {
    let fields = Fields::of(table, &["user", "permission", "operations", "resource", "name", "host"])?;
    let user = user_or_wildcard(fields.require("user")?)?;
    let permission = match fields.get("permission") {
        Some(node) => word(node, &text(node)?)?,
        None => Permission::Allow,
    };
    let host = fields.get("host").map(host_pattern).transpose()?;
    let pattern = pattern(&fields)?;

    let node = fields.require("operations")?;
    let words = Vec::<String>::deserialize(node)?.join(",");
    let mut acls = Vec::new();
    for typed in words.split(',') {
        let operation: Operation = word(node, typed)?;
        let resource = pattern.resource_type;
        let applies = operation == Operation::All
            || resource.operations().contains(&operation)
            || (resource, operation) == (ResourceType::Cluster, Operation::Delete);
        if !applies {
            return Err(node.error(format!("a {} has no operation {}", resource.word(), operation.word())));
        }

        let mut acl = declaration::acl(&user, permission, operation, &pattern);
        if let Some(host) = &host {
            acl.entry.host.clone_from(host);
        }
        acls.push(acl);
    }
    Ok(acls)
}

fn pattern(fields: &Fields<'_>) -> Result<ResourcePattern, Error> {
    let node = fields.require("resource")?;
    let resource: ResourceType = word(node, &text(node)?)?;
    if resource == ResourceType::Cluster && fields.get("name").is_none() {
        return Ok(ResourcePattern::cluster());
    }

    let node = fields.require("name")?;
    let name = text(node)?;
    match resource {
        ResourceType::Cluster if name != CLUSTER_NAME => Err(node.error("the cluster has no name")),
        ResourceType::Topic => match topic_pattern(&name) {
            Ok(name) => Ok(ResourcePattern::parse(resource, &name)),
            Err(rule) => Err(node.error(rule)),
        },
        _ if name.is_empty() => Err(node.expected("a name, a prefix with a final *, or * for all")),
        _ => Ok(ResourcePattern::parse(resource, &name)),
    }
}

fn word<T: FromStr<Err: std::fmt::Display>>(node: &Node, typed: &str) -> Result<T, Error> {
    typed.parse().map_err(|error| node.error(error))
}

fn user_or_wildcard(node: &Node) -> Result<String, Error> {
    let typed = text(node)?;
    match typed.trim_prefix("User:") {
        name @ (WILDCARD | "ANONYMOUS") => Ok(name.to_owned()),
        name => user_name(name).map_err(|rule| node.error(rule)),
    }
}

fn host_pattern(node: &Node) -> Result<String, Error> {
    let host = text(node)?;
    host.parse::<HostPattern>().map_err(|error| node.error(error))?;
    Ok(host)
}

fn address_or_wildcard(node: &Node) -> Result<String, Error> {
    let address = text(node)?;
    if address != WILDCARD && address.parse::<IpAddr>().is_err() {
        return Err(node.expected("one IP address or *"));
    }
    Ok(address)
}

/// The entity and the limits of one `[[quotas]]`.
pub fn quotas(table: &Node) -> Result<(ClientEntity, Quotas), Error> {
    let known = [&[USER, CLIENT_ID, IP][..], &QUOTAS.map(|(key, _)| key)].concat();
    let fields = Fields::of(table, &known)?;

    let names = [
        (USER, fields.get(USER).map(user_or_wildcard).transpose()?),
        (CLIENT_ID, fields.get(CLIENT_ID).map(text).transpose()?),
        (IP, fields.get(IP).map(address_or_wildcard).transpose()?),
    ];
    let mut components = Vec::new();
    for (entity_type, name) in &names {
        match name.as_deref() {
            Some(WILDCARD | DEFAULT) => components.push((*entity_type, None)),
            Some(name) => components.push((*entity_type, Some(name))),
            None => {}
        }
    }
    let entity = ClientEntity::decode(&components).map_err(|error| table.error(error))?;

    let mut quotas = Quotas::new();
    for (key, quota) in QUOTAS {
        let Some(node) = fields.get(key) else { continue };
        if (quota == QuotaType::Connection) != matches!(entity, ClientEntity::Ip(_)) {
            return Err(node.error("connections is the only quota of an ip, and only of an ip"));
        }
        quotas.insert(quota, limit(node, quota)?);
    }
    Ok((entity, quotas))
}

fn limit(node: &Node, quota: QuotaType) -> Result<f64, Error> {
    let typed = match &node.value {
        Value::Integer(number, _) => number.to_string(),
        _ => text(node)?,
    };
    match quota {
        QuotaType::Produce | QuotaType::Fetch => {
            size::rate(&typed).map(|rate| rate as f64).map_err(|error| node.error(error))
        }
        QuotaType::Connection => count::<i32>(node).map(f64::from),
        _ => match typed.parse::<f64>() {
            Ok(limit) if limit.is_finite() && limit > 0.0 => Ok(limit),
            _ => Err(node.expected("a number above 0")),
        },
    }
}
