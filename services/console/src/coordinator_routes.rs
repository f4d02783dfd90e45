//! `/commands/*`: the state of a coordination server and its ensemble, as JSON with the names and keys of
//! ZooKeeper's AdminServer (3.9's `admin/Commands`) beside our own, and changes of the membership and the
//! leader. `loggos coordinator status` and its sibling commands call these routes.
//!
//! Queries are GET, changes are POST. ZooKeeper's own changes are GET too: see [`is_change`].
//!
//! These handlers check no rights, because the HTTP port has done so. A change must pass the port's
//! [`Policy`](crate::Policy), and where ACLs are enforced it needs Alter on the cluster. In a secured cluster
//! a query needs Describe. The port also rejects requests from other sites.

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Json;
use axum::routing::{get, post};
use loggos_coordinator::{EnsembleStatus, Operator, OperatorError, ServerMode};
use loggos_protocol::address;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::link;

type Response = (StatusCode, Json<Value>);

/// ZooKeeper's aliases of its commands, each with the primary name.
const ALIASES: [(&str, &str); 15] = [
    ("conf", "configuration"),
    ("config", "configuration"),
    ("cons", "connections"),
    ("crst", "connection_stat_reset"),
    ("env", "environment"),
    ("envi", "environment"),
    ("gtmk", "get_trace_mask"),
    ("isro", "is_read_only"),
    ("lead", "leader"),
    ("mntr", "monitor"),
    ("srst", "stat_reset"),
    ("srvr", "server_stats"),
    ("stat", "stats"),
    ("stmk", "set_trace_mask"),
    ("wchs", "watch_summary"),
];
/// The error of a server that has lost its leader, or has been removed from the ensemble.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests";

/// The parameter of `set_trace_mask`.
#[derive(Deserialize)]
struct Mask {
    #[serde(default, rename = "traceMask")]
    trace_mask: Option<String>,
}

/// The servers that a change applies to.
#[derive(Deserialize)]
struct Servers {
    /// Server ids, separated by commas.
    #[serde(default)]
    servers: String,
}

/// A change of the voters as a difference. It takes precedence over [`Servers`].
#[derive(Deserialize)]
struct Difference {
    #[serde(default)]
    add: String,
    #[serde(default)]
    remove: String,
}

/// The voters that become learners in the same change as a removal.
#[derive(Deserialize)]
struct Demotion {
    #[serde(default)]
    demote: String,
}

pub fn router(operator: Operator) -> Router {
    Router::new()
        .route("/commands/{name}", get(query))
        .route("/commands/voters", post(set_voters))
        .route("/commands/remove", post(remove))
        .route("/commands/transfer", post(transfer))
        // Changes nothing, so that a command can learn ahead of a change whether the port would admit it.
        .route("/commands/may_change", post(async || outcome("may_change", Ok(()))))
        .with_state(operator)
}

/// Whether a GET of `path` changes the server, and so needs the permission of a POST.
pub fn is_change(path: &str) -> bool {
    // The router decodes the name too.
    let Some(name) = path.strip_prefix("/commands/").and_then(link::decode) else { return false };
    matches!(primary_name(&name), "stat_reset" | "connection_stat_reset" | "set_trace_mask")
}

fn primary_name(name: &str) -> &str {
    ALIASES.iter().find(|(short, _)| *short == name).map_or(name, |(_, primary)| *primary)
}

async fn query(
    State(operator): State<Operator>,
    Path(name): Path<String>,
    Query(mask): Query<Mask>,
) -> Response {
    let name = primary_name(&name);
    let Some(status) = operator.status().await else {
        return (StatusCode::SERVICE_UNAVAILABLE, Json(failed(name, "the coordination server has stopped")));
    };

    let serves = status.mode.serves();
    // If it isn't serving, the probes' commands report an error; the operators' still show the state.
    let mut error = None;
    let body = match name {
        "status" => json!(status),
        "leader" => leader(&status),
        "configuration" => configuration(&operator, &status).await,
        "voting_view" => voting_view(&status),
        "monitor" => statistics(&operator, &status).await,
        "environment" => {
            let text = text(&operator, *b"envi").await;
            let texts = text.lines().filter_map(|line| line.split_once('='));
            Value::Object(texts.map(|(key, value)| (key.to_owned(), json!(value))).collect())
        }
        "dirs" => pairs(&text(&operator, *b"dirs").await, ": ", str::to_owned),
        "watch_summary" => watch_summary(&text(&operator, *b"wchs").await),
        "get_trace_mask" => json!({ "tracemask": number(&text(&operator, *b"gtmk").await) }),
        "set_trace_mask" => match mask.trace_mask.as_deref().map(str::parse) {
            Some(Ok(mask)) => {
                let set = operator.set_trace_mask(mask).await;
                json!({ "tracemask": number(&set.unwrap_or_default()) })
            }
            _ => return bad_request(name, "setTraceMask requires long traceMask argument"),
        },
        "ruok"
        | "is_read_only"
        | "server_stats"
        | "stats"
        | "connections"
        | "stat_reset"
        | "connection_stat_reset" => {
            if !serves {
                error = Some(NOT_SERVING);
            }
            match name {
                "is_read_only" => json!({ "read_only": status.mode == ServerMode::ReadOnly }),
                "server_stats" => server_stats(&operator, &status).await,
                "stats" => {
                    let mut body = server_stats(&operator, &status).await;
                    body["connections"] = connections(&text(&operator, *b"stat").await);
                    body["secure_connections"] = json!([]);
                    body
                }
                "connections" => {
                    let all = connections(&text(&operator, *b"cons").await);
                    json!({ "connections": all, "secure_connections": [] })
                }
                "stat_reset" | "connection_stat_reset" => {
                    text(&operator, if name == "stat_reset" { *b"srst" } else { *b"crst" }).await;
                    json!({})
                }
                _ => json!({}),
            }
        }
        _ => return (StatusCode::NOT_FOUND, Json(failed(name, "no such command"))),
    };

    let mut body = succeeded(name, body);
    body["error"] = json!(error);
    (StatusCode::OK, Json(body))
}

/// The output of a four-letter command.
async fn text(operator: &Operator, word: [u8; 4]) -> String {
    operator.word(word).await.unwrap_or_default()
}

/// Parses a number, or else keeps the text.
fn number(text: &str) -> Value {
    let whole = text.parse::<i64>().map(|n| json!(n));
    whole.or_else(|_| text.parse::<f64>().map(|n| json!(n))).unwrap_or_else(|_| json!(text))
}

/// The lines of a text as keys and values.
fn pairs(text: &str, between: &str, key: impl Fn(&str) -> String) -> Value {
    let pairs = text.lines().filter_map(|line| line.split_once(between));
    Value::Object(pairs.map(|(name, value)| (key(name), number(value))).collect())
}

/// `clientPort` as `client_port`.
fn snake_case(name: &str) -> String {
    name.chars().fold(String::new(), |mut text, letter| {
        if letter.is_ascii_uppercase() {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
        text
    })
}

fn leader(status: &EnsembleStatus) -> Value {
    let peer = status.members.iter().find(|member| member.leader).map_or("", |member| member.peer.as_str());
    json!({
        "is_leader": status.leader == status.server,
        "leader_id": status.leader,
        "leader_ip": address::host(peer),
        "leader_client": status.leader_client,
        "ballot": status.ballot,
        "lease_left_ms": status.lease_left_ms,
    })
}

async fn configuration(operator: &Operator, status: &EnsembleStatus) -> Value {
    let text = text(operator, *b"conf").await;
    // The server list follows this line.
    let settings = text.split("membership: ").next().unwrap_or_default();
    let mut body = pairs(settings, "=", snake_case);
    body["cell"] = json!(status.ensemble);
    body["members"] = json!(status.members);
    body
}

fn voting_view(status: &EnsembleStatus) -> Value {
    let voters = status.members.iter().filter(|member| member.votes()).map(|member| {
        let about = json!({
            "server_addresses": [member.peer],
            "election_addresses": [address::with_port(&member.peer, member.bulk_port)],
            "learner_type": "participant",
            "peer_address": member.peer,
            "bulk_port": member.bulk_port,
            "client_address": member.client,
            "role": member.role,
            "zone": member.zone,
        });
        (member.server.to_string(), about)
    });
    json!({ "current_config": Map::from_iter(voters) })
}

/// The pairs of `mntr`, without their prefix.
async fn statistics(operator: &Operator, status: &EnsembleStatus) -> Value {
    let text = operator.monitor().await.unwrap_or_default();
    let mut body = pairs(&text, "\t", |key| key.trim_prefix("zk_").to_owned());
    body["mode"] = json!(status.mode);
    body["zxid"] = json!(status.zxid);
    body
}

/// The statistics, also nested as ZooKeeper nests them.
async fn server_stats(operator: &Operator, status: &EnsembleStatus) -> Value {
    let mut body = statistics(operator, status).await;
    let dirs = pairs(&text(operator, *b"dirs").await, ": ", str::to_owned);
    let sizes = |of: &Value, what: &str| {
        let size = |which: &str| of[format!("{which}_{what}_size")].clone();
        json!({ "last_buffer_size": size("last"), "min_buffer_size": size("min"), "max_buffer_size": size("max") })
    };
    let replies = sizes(&body, "client_response");
    let proposals = sizes(&body, "proposal");

    let stats = json!({
        "server_state": body["server_state"],
        "min_latency": body["min_latency"],
        "avg_latency": body["avg_latency"],
        "max_latency": body["max_latency"],
        "packets_received": body["packets_received"],
        "packets_sent": body["packets_sent"],
        "outstanding_requests": body["outstanding_requests"],
        "num_alive_client_connections": body["num_alive_connections"],
        "auth_failed_count": body["auth_failed_count"],
        "uptime": body["uptime"],
        "last_processed_zxid": status.zxid,
        "data_dir_size": dirs["datadir_size"],
        "log_dir_size": dirs["logdir_size"],
        "client_response_stats": replies,
    });

    body["server_stats"] = stats;
    body["client_response"] = replies;
    if status.mode == ServerMode::Leader {
        body["proposal_stats"] = proposals;
    }
    body["node_count"] = body["znode_count"].clone();
    body["read_only"] = json!(status.mode == ServerMode::ReadOnly);
    body
}

/// The clients that `cons` or `stat` lists, under ZooKeeper's keys.
fn connections(text: &str) -> Value {
    const KEYS: [(&str, &str); 14] = [
        ("queued", "outstanding_requests"),
        ("recved", "packets_received"),
        ("sent", "packets_sent"),
        ("sid", "session_id"),
        ("lop", "last_operation"),
        ("est", "established"),
        ("to", "session_timeout"),
        ("lcxid", "last_cxid"),
        ("lzxid", "last_zxid"),
        ("lresp", "last_response_time"),
        ("llat", "last_latency"),
        ("minlat", "min_latency"),
        ("avglat", "avg_latency"),
        ("maxlat", "max_latency"),
    ];

    let client = |line: &str| {
        let (peer, rest) = line.strip_prefix(" /")?.split_once("[1](")?;
        let mut body = Map::from_iter([
            ("remote_socket_address".to_owned(), json!(peer)),
            ("interest_ops".to_owned(), json!(1)),
        ]);
        for (key, value) in rest.trim_end_matches(')').split(',').filter_map(|pair| pair.split_once('=')) {
            let Some((_, name)) = KEYS.iter().find(|(short, _)| *short == key) else { continue };
            // Java's numbers are signed, and shown by their bits.
            let shown = value.strip_prefix("0x").and_then(|digits| u64::from_str_radix(digits, 16).ok());
            let value = shown.map_or_else(|| number(value), |bits| json!(bits.cast_signed()));
            body.insert((*name).to_owned(), value);
        }
        Some(Value::Object(body))
    };
    text.lines().filter_map(client).collect()
}

/// `1 connections watching 2 paths`, `Total watches:3`.
fn watch_summary(text: &str) -> Value {
    let numbers: Vec<Value> =
        text.split(|c: char| !c.is_ascii_digit()).filter(|digits| !digits.is_empty()).map(number).collect();
    let nth = |at: usize| numbers.get(at).cloned().unwrap_or_default();
    json!({ "num_connections": nth(0), "num_paths": nth(1), "num_total_watches": nth(2) })
}

async fn set_voters(
    State(operator): State<Operator>,
    Query(query): Query<Servers>,
    Query(difference): Query<Difference>,
) -> Response {
    if !difference.add.is_empty() || !difference.remove.is_empty() {
        return match (numbers(&difference.add), numbers(&difference.remove)) {
            (Ok(add), Ok(remove)) => outcome("voters", operator.amend_voters(add, remove).await),
            (Err(error), _) | (_, Err(error)) => bad_request("voters", &error.to_string()),
        };
    }

    match numbers(&query.servers) {
        Ok(ids) if !ids.is_empty() => outcome("voters", operator.set_voters(ids).await),
        Ok(_) => bad_request("voters", "name the servers that shall vote: ?servers=1,2,3"),
        Err(error) => bad_request("voters", &error.to_string()),
    }
}

async fn remove(
    State(operator): State<Operator>,
    Query(query): Query<Servers>,
    Query(demotion): Query<Demotion>,
) -> Response {
    match (numbers(&query.servers), numbers(&demotion.demote)) {
        (Err(error), _) | (_, Err(error)) => bad_request("remove", &error.to_string()),
        (Ok(ids), _) if ids.is_empty() => bad_request("remove", "name the servers that shall go: ?servers=4"),
        (Ok(ids), Ok(demoted)) if demoted.is_empty() => outcome("remove", operator.remove(ids).await),
        (Ok(ids), Ok(demoted)) => outcome("remove", operator.remove_and_demote(&ids, &demoted).await),
    }
}

async fn transfer(State(operator): State<Operator>, Query(query): Query<Servers>) -> Response {
    match numbers(&query.servers) {
        Ok(ids) if ids.len() <= 1 => outcome("transfer", operator.transfer(ids.first().copied()).await),
        Ok(_) => bad_request("transfer", "one server leads: ?servers=2, or nothing for the best one"),
        Err(error) => bad_request("transfer", &error.to_string()),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("'{text}' is no server's number")]
struct InvalidServerId {
    text: String,
}

fn numbers(text: &str) -> Result<Vec<u16>, InvalidServerId> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts.map(|part| part.parse().map_err(|_| InvalidServerId { text: part.to_owned() })).collect()
}

fn outcome(name: &str, outcome: Result<(), OperatorError>) -> Response {
    match outcome {
        Ok(()) => (StatusCode::OK, Json(succeeded(name, json!({})))),
        Err(error) => (StatusCode::CONFLICT, Json(failed(name, &error.to_string()))),
    }
}

fn bad_request(name: &str, why: &str) -> Response {
    (StatusCode::BAD_REQUEST, Json(failed(name, why)))
}

fn succeeded(name: &str, body: Value) -> Value {
    let mut all = json!({ "command": name, "error": null });
    if let (Value::Object(all), Value::Object(body)) = (&mut all, body) {
        all.extend(body);
    }
    all
}

fn failed(name: &str, why: &str) -> Value {
    json!({ "command": name, "error": why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_become_what_tools_for_the_admin_server_read() {
        let text = " /10.0.0.1:5[1](queued=0,recved=3,sent=2,sid=0x4c,lop=PING,est=9,to=4000,lzxid=0xffffffffffffffff)\n\n";
        let body = connections(text);
        assert_eq!(body[0]["remote_socket_address"], "10.0.0.1:5");
        assert_eq!((&body[0]["session_id"], &body[0]["last_zxid"]), (&json!(76), &json!(-1)));
        assert_eq!(body.as_array().map(Vec::len), Some(1));
        assert_eq!(pairs("maxClientCnxns=60\n", "=", snake_case), json!({ "max_client_cnxns": 60 }));
        assert_eq!(
            watch_summary("1 connections watching 2 paths\nTotal watches:3\n")["num_total_watches"],
            3
        );
    }
}
