//! `loggos quota`: set, delete, list, top.

use std::collections::BTreeMap;
use std::io::Write;

use clap::{Args, Subcommand};
use loggos_client::admin::Admin;
use loggos_protocol::quota::{CLIENT_ID, ClientEntity, DEFAULT, IP, QuotaType, USER};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::{size, terminal};
use serde_json::{Map, Value, json};

use crate::json::{self, Shown};
use crate::{Failure, table};

/// The subcommands of `loggos quota`.
#[derive(Subcommand)]
pub enum Command {
    /// Set quotas, each per broker: set shop --produce 10MB/s
    Set(Shown<Set>),
    /// Remove all quotas of a user, client id or address
    Delete(Shown<EntityArgs>),
    /// Print all quotas
    List(Shown<Bootstrap>),
    /// Print the clients that were throttled in the last five minutes, and by which quota
    Top(Shown<Bootstrap>),
}

/// A quota's entity.
#[derive(Args)]
pub struct EntityArgs {
    /// The user, or '*' for each user without a quota of its own
    #[arg(value_name = "USER")]
    quota_user: Option<String>,

    /// The client.id, alone or with a user, or '*' for each
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,

    /// The address, or '*' for each; only for --connections
    #[arg(long)]
    ip: Option<String>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Options of `set`.
#[derive(Args)]
pub struct Set {
    #[command(flatten)]
    target: EntityArgs,

    #[command(flatten)]
    limits: Limits,
}

#[derive(Args)]
#[group(required = true)]
struct Limits {
    /// Bytes produced per second, such as 10MB/s or 512KiB/s; `none` removes any of these quotas
    #[arg(long, value_name = "RATE", value_parser = byte_rate)]
    produce: Option<Limit>,

    /// Bytes fetched per second
    #[arg(long, value_name = "RATE", value_parser = byte_rate)]
    consume: Option<Limit>,

    /// Time in requests; 100 is one core
    #[arg(long, value_name = "PERCENT", value_parser = number)]
    request_percentage: Option<Limit>,

    /// Partitions created or deleted per second
    #[arg(long, value_name = "N", value_parser = number)]
    mutations: Option<Limit>,

    /// New connections per second
    #[arg(long, value_name = "N", value_parser = number)]
    connections: Option<Limit>,
}

/// A value, or none to remove the quota.
#[derive(Clone, Copy)]
struct Limit(Option<f64>);

fn number(text: &str) -> Result<Limit, String> {
    match text.trim_end_matches("/s").trim().parse::<f64>() {
        Ok(value) if value.is_finite() && value > 0.0 => Ok(Limit(Some(value))),
        _ if text.eq_ignore_ascii_case("none") => Ok(Limit(None)),
        _ => Err("it must be a number above 0, or none".to_owned()),
    }
}

fn byte_rate(text: &str) -> Result<Limit, String> {
    const EXPECTED: &str = "it must be a rate above 0 such as 10MB/s or 512KiB/s, or none";
    if text.eq_ignore_ascii_case("none") {
        return Ok(Limit(None));
    }

    let (digits, unit) = size::split_unit(size::without_per_second(text)).map_err(|_| EXPECTED)?;
    let Limit(value) = number(digits).map_err(|_| EXPECTED)?;
    Ok(Limit(value.map(|value| (value * unit as f64).round())))
}

fn shown(key: &str, value: f64) -> String {
    let unit = size::UNITS.iter().find(|(_, bytes)| value % *bytes as f64 == 0.0);
    match (QuotaType::from_key(key), unit) {
        (Some(QuotaType::Produce | QuotaType::Fetch), Some((unit, bytes))) => {
            format!("{}{unit}/s", value / *bytes as f64)
        }
        _ => value.to_string(),
    }
}

impl EntityArgs {
    fn entity(&self) -> Result<ClientEntity, Failure> {
        let user = self.quota_user.as_deref().map(|user| user.trim_prefix("User:"));
        let given = [(USER, user), (CLIENT_ID, self.client_id.as_deref()), (IP, self.ip.as_deref())];
        let components = given.into_iter().filter(|(_, name)| name.is_some());
        let components: Vec<_> = components
            .map(|(entity_type, name)| (entity_type, name.filter(|name| !["*", DEFAULT].contains(name))))
            .collect();
        ClientEntity::from_components(&components).map_err(Failure::Usage)
    }
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Set(Shown { options, json }) => set(&options, json).await,
        Command::Delete(Shown { options, json }) => delete(&options, json).await,
        Command::List(Shown { options, json }) => {
            print(&options.admin().await?.describe_quotas().await?, json)
        }
        Command::Top(Shown { options, json }) => top(&options, json).await,
    }
}

async fn set(Set { target, limits }: &Set, as_json: bool) -> Result<(), Failure> {
    let given = [
        (QuotaType::Produce, limits.produce),
        (QuotaType::Fetch, limits.consume),
        (QuotaType::Request, limits.request_percentage),
        (QuotaType::Mutation, limits.mutations),
        (QuotaType::Connection, limits.connections),
    ];
    let changes: Vec<_> = given.into_iter().filter_map(|(quota, limit)| Some((quota, limit?.0))).collect();

    let entity = target.entity()?;
    let admin = target.bootstrap.admin().await?;
    admin.alter_quotas(&entity, &changes).await?;
    print(&quotas_of(&admin, &entity).await?, as_json)
}

async fn delete(target: &EntityArgs, as_json: bool) -> Result<(), Failure> {
    let entity = target.entity()?;
    let admin = target.bootstrap.admin().await?;
    let removed = quotas_of(&admin, &entity).await?;
    let quotas = removed.get(&entity).ok_or_else(|| Failure::Failed(format!("{entity} has no quota")))?;
    admin.alter_quotas(&entity, &quotas.keys().map(|quota| (*quota, None)).collect::<Vec<_>>()).await?;

    if as_json {
        print(&removed, true)
    } else {
        Ok(writeln!(terminal::stdout(), "deleted the quotas of {entity}")?)
    }
}

type Quotas = BTreeMap<ClientEntity, BTreeMap<QuotaType, f64>>;

async fn quotas_of(admin: &Admin, entity: &ClientEntity) -> Result<Quotas, Failure> {
    Ok(admin.describe_quotas().await?.remove_entry(entity).into_iter().collect())
}

fn print(quotas: &Quotas, as_json: bool) -> Result<(), Failure> {
    let all = quotas
        .iter()
        .flat_map(|(entity, quotas)| quotas.iter().map(move |(quota, limit)| (entity, quota.key(), *limit)));
    if as_json {
        let object = |entity: &ClientEntity| -> Map<String, Value> {
            entity
                .components()
                .into_iter()
                .map(|(entity_type, name)| (entity_type.to_owned(), name.into()))
                .collect()
        };
        return json::print(
            &all.map(
                |(entity, quota, limit)| json!({"entity": object(entity), "quota": quota, "limit": limit}),
            )
            .collect(),
        );
    }

    let rows = all.map(|(entity, quota, limit)| [entity.to_string(), quota.to_owned(), shown(quota, limit)]);
    table::show(["ENTITY", "QUOTA", "LIMIT"], rows)
}

async fn top(bootstrap: &Bootstrap, as_json: bool) -> Result<(), Failure> {
    let admin = bootstrap.admin().await?;
    let mut all = Vec::new();
    for broker in admin.cluster().refresh_all().await?.brokers.keys() {
        all.extend(admin.throttled_clients(*broker).await?.into_iter().map(|one| (*broker, one)));
    }
    all.sort_by_key(|(_, one)| std::cmp::Reverse(one.throttle_ms));

    if as_json {
        let objects = all.iter().map(|(broker, one)| {
            let mut object = json!(one);
            object["broker"] = broker.raw().into();
            object
        });
        return json::print(&objects.collect());
    }

    let rows = all.into_iter().map(|(broker, one)| {
        let time = format!("{:.1} s", one.throttle_ms as f64 / 1e3);
        let limit = shown(&one.quota, one.limit);
        [one.client, broker.to_string(), time, one.quota, limit, one.set_for]
    });
    table::show(["CLIENT", "BROKER", "THROTTLED", "QUOTA", "LIMIT", "SET FOR"], rows)
}
