//! `loggos coordinator status, members, add, remove, replace, transfer`: requests to a coordination server's
//! HTTP port.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use loggos_coordinator::paxos::membership::EnsembleRole;
use loggos_coordinator::{MemberHealth, ServerMode};
use loggos_runtime::terminal;
use serde::Deserialize;
use serde_json::Value;

use crate::Failure;
use crate::http::{Endpoint, Response, Server};
use crate::json::{self, Shown};

/// The subcommands of `loggos coordinator`.
#[derive(Subcommand)]
pub enum Command {
    /// Print the state of the server and the coordinator: the leader, the progress
    Status(Shown<Server>),
    /// Print the coordinator's members, with their roles, addresses and health
    Members(Shown<Server>),
    /// Make servers that have joined (with --join) additional voters; one that was started with --witness
    /// becomes a witness
    Add(Servers),
    /// Remove servers from the coordinator; their numbers are never used again
    Remove(Servers),
    /// Replace a voter with a spare, and remove the voter from the coordinator
    Replace(Swap),
    /// Make a new coordinator out of this stopped server, after a majority is permanently lost; first shows
    /// what may be lost
    Recover(super::recover::Options),
    /// Transfer leadership to a server, or to the best one
    Transfer(Transfer),
}

/// The server to contact, and the servers to change.
#[derive(Args)]
pub struct Servers {
    #[command(flatten)]
    server: Server,
    /// Numbers of servers, as `members` shows them
    #[arg(value_name = "NUMBER", required = true)]
    numbers: Vec<u16>,
}

/// The server to contact, and the servers to swap.
#[derive(Args)]
pub struct Swap {
    #[command(flatten)]
    server: Server,
    /// The number of the voter that leaves
    #[arg(value_name = "OLD")]
    old: u16,
    /// The number of the spare, which was started with --join
    #[arg(value_name = "NEW")]
    new: u16,
}

/// The server to contact, and the new leader, if one is named.
#[derive(Args)]
pub struct Transfer {
    #[command(flatten)]
    server: Server,
    /// The number of the new leader
    #[arg(value_name = "NUMBER")]
    number: Option<u16>,
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Status(Shown { options: server, json }) => {
            let status = call(&server.for_query().await?, "GET", "status").await?;
            if json { json::print(&status) } else { print(&show_status(&status)) }
        }
        Command::Members(Shown { options: server, json }) => {
            let mut status = call(&server.for_query().await?, "GET", "status").await?;
            add_health(&mut status);
            if json { json::print(&status["members"]) } else { print(&show_members(&status)) }
        }
        Command::Add(change) => {
            let server = change.server.for_coordinator_change().await?;
            let add: Vec<u64> = change.numbers.into_iter().map(u64::from).collect();
            amend_voters(&server, &add, &[]).await
        }
        Command::Replace(Swap { server, old, new }) => {
            let server = server.for_coordinator_change().await?;
            let status = call(&server, "GET", "status").await?;
            check_swap(&status, old.into(), new.into())?;
            amend_voters(&server, &[new.into()], &[old.into()]).await
        }
        Command::Recover(options) => super::recover::run(options).await,
        Command::Remove(change) => {
            request_change(&change.server, "remove", change.numbers.into_iter().map(u64::from)).await?;
            loggos_runtime::telemetry::complain(
                "in a secured cluster a removed server still has the secret: stop it, then run `loggos secret replace`",
            );
            Ok(())
        }
        Command::Transfer(change) => {
            request_change(&change.server, "transfer", change.number.map(u64::from)).await
        }
    }
}

fn print(text: &str) -> Result<(), Failure> {
    use std::io::Write as _;
    terminal::unescaped_stdout().write_all(text.as_bytes())?;
    Ok(())
}

async fn request_change(
    server: &Server,
    name: &str,
    numbers: impl IntoIterator<Item = u64>,
) -> Result<(), Failure> {
    let server = server.for_coordinator_change().await?;
    call(&server, "POST", &format!("{name}?servers={}", with_commas(numbers))).await?;
    print("done\n")
}

/// Sends a difference, because the server's `status` may lag behind the leader's.
async fn amend_voters(server: &Endpoint, add: &[u64], remove: &[u64]) -> Result<(), Failure> {
    let path = format!("voters?add={}&remove={}", with_commas(add), with_commas(remove));
    call(server, "POST", &path).await?;
    print("done\n")
}

fn with_commas(numbers: impl IntoIterator<Item = impl ToString>) -> String {
    numbers.into_iter().map(|number| number.to_string()).collect::<Vec<_>>().join(",")
}

fn members(status: &Value) -> impl Iterator<Item = &Value> {
    status["members"].as_array().into_iter().flatten()
}

fn voters(status: &Value) -> Vec<u64> {
    let voting = members(status)
        .filter(|member| EnsembleRole::deserialize(&member["role"]).is_ok_and(EnsembleRole::votes));
    voting.filter_map(|member| member["server"].as_u64()).collect()
}

/// Checks that `new` can take the place of the voter `old`.
fn check_swap(status: &Value, old: u64, new: u64) -> Result<(), Failure> {
    let voters = voters(status);
    let why = if !voters.contains(&old) {
        format!("server {old} is no voter")
    } else if voters.contains(&new) {
        format!("server {new} votes already")
    } else if !members(status).any(|member| member["server"] == new) {
        format!("server {new} is no member: start it with --join")
    } else {
        return Ok(());
    };
    Err(Failure::Failed(format!("{why}; see `loggos coordinator members`")))
}

fn text(value: &Value) -> String {
    loggos_protocol::printable::escape(&value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        .into()
}

fn show_status(status: &Value) -> String {
    let mut shown = String::new();
    let fields = [
        ("coordinator", "cell"),
        ("server", "server"),
        ("mode", "mode"),
        ("leader", "leader"),
        ("leader's clients", "leader_client"),
        ("ballot", "ballot"),
        ("lease left, ms", "lease_left_ms"),
        ("applied slot", "applied"),
        ("zxid", "zxid"),
        ("sessions", "sessions"),
        ("connections here", "connections"),
    ];
    for (label, key) in fields {
        let _ = writeln!(shown, "{label:<18}{}", text(&status[key]));
    }

    if status["mode"] == ServerMode::Witness.name() {
        let _ = writeln!(shown, "{:<18}{}", "votes kept", text(&status["votes_kept"]));
    }
    if let Some(millis @ 1..) = status["round_trip_ms"].as_u64() {
        let _ = writeln!(shown, "{:<18}{millis}", "round trip, ms");
    }
    if status["reconfiguring"] == true {
        let _ = writeln!(
            shown,
            "a change of members is in progress, and needs a majority of the previous voters"
        );
    }
    if status["uncertain"] == true {
        let _ = writeln!(shown, "this disk has lost votes; the others make up for them");
    }
    shown
}

/// Gives each member its part of the leader's report; null if there is none.
fn add_health(status: &mut Value) {
    let reports = status["health"]["members"].as_array().cloned().unwrap_or_default();
    let members = status.get_mut("members").and_then(Value::as_array_mut).into_iter().flatten();
    for member in members.filter_map(Value::as_object_mut) {
        let report = reports.iter().find(|report| report.get("server") == member.get("server"));
        member.insert("health".to_owned(), report.cloned().unwrap_or_default());
    }
}

fn show_health(report: &Value) -> String {
    let health = serde_json::from_value::<MemberHealth>(report.clone());
    health.map_or_else(|_| "unknown".to_owned(), |health| health.to_string())
}

fn show_members(status: &Value) -> String {
    let zones = members(status).any(|member| member["zone"] != "");
    let zone = |text: &str| if zones { format!("{text:<12}") } else { String::new() };
    let mut shown = format!(
        "{:<8}{:<10}{:<8}{}{:<27} {:<27} {:<8}health\n",
        "server",
        "role",
        "leads",
        zone("zone"),
        "peer",
        "clients",
        "broker"
    );

    for member in members(status) {
        let leads = if member["leader"] == true { "yes" } else { "" };
        let _ = writeln!(
            shown,
            "{:<8}{:<10}{leads:<8}{}{:<27} {:<27} {:<7} {}{}",
            text(&member["server"]),
            text(&member["role"]),
            zone(&text(&member["zone"])),
            text(&member["peer"]),
            text(&member["client"]),
            member["broker"].as_i64().map_or_else(|| "-".to_owned(), |id| id.to_string()),
            show_health(&member["health"]),
            if member["dismissed"] == true { ", removed by an operator" } else { "" },
        );
    }
    shown
}

/// The failure for a response that is not JSON. A broker with `--coordinator` lacks these routes.
fn no_coordination_server(status: u16) -> Failure {
    Failure::Failed(match status {
        404 => {
            "--http: that server runs no coordinator, as a broker with --coordinator doesn't. Name a server \
                of Loggos' coordinator with --http, or use ZooKeeper's tools for an external ZooKeeper"
                .to_owned()
        }
        _ => format!("--http: the response is not that of a coordination server (status {status})"),
    })
}

/// Sends one command, and returns the JSON response or its error.
pub(crate) async fn call(server: &Endpoint, method: &str, path: &str) -> Result<Value, Failure> {
    let Response { status, body } = server.request(method, &format!("/commands/{path}")).await?;
    let response: Value = serde_json::from_str(&body).map_err(|_| no_coordination_server(status))?;
    match &response["error"] {
        Value::Null => Ok(response),
        error => Err(Failure::Failed(text(error))),
    }
}
