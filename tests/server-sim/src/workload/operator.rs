//! An operator, who runs the binary's own commands on a machine of their own, and reads the HTTP ports.

use std::time::Duration;

use serde_json::Value;

use super::connection::{Connection, PORT};
use super::{placement, routing};
use crate::cluster::Version;
use crate::kernel::Exit;
use crate::kernel::agenda::Host;
use crate::kernel::network::{address_of, host_at, name_of};
use crate::oracle::Hosts;
use crate::plan::{REDUNDANT, SERVERS_MAX};
use crate::servers::{self, HTTP_PORT};
use crate::world::{LIVENESS_TIMEOUT, World};

/// A retirement may first wait for a fault to end, and then copies every replica.
const RETIREMENT_TIMEOUT: Duration = LIVENESS_TIMEOUT.saturating_mul(2);

/// Runs a command of `loggos`, and returns how it has ended.
async fn execute(world: &World, arguments: &str) -> Option<Exit> {
    execute_on(world, world.plan.operator_host(), arguments).await
}

async fn execute_on(world: &World, host: Host, arguments: &str) -> Option<Exit> {
    world.note(format_args!("the operator runs: loggos {arguments}"));
    world.kernel().start(host, servers::command(Version::Current, arguments));
    world.until(|| !world.is_running(host)).await;

    let exit = world.kernel().machines[host].exit.take();
    world.note(format_args!("the operator's command has ended with {exit:?}"));
    exit
}

/// Runs a command of `loggos`, and has a result if it exits with 0.
async fn run(world: &World, arguments: &str) -> Option<()> {
    let exit = execute(world, arguments).await;
    assert_ne!(exit, Some(Exit::Code(2)), "`loggos {arguments}` is refused as wrong usage");
    (exit == Some(Exit::Code(0))).then_some(())
}

/// Runs a command of `loggos` that must succeed, on a machine whose server is stopped. Returns its output.
pub async fn run_on(world: &World, host: Host, arguments: &str) -> String {
    world.take_output(host);
    let exit = world.require(arguments, LIVENESS_TIMEOUT, execute_on(world, host, arguments)).await;

    let output = world.take_output(host);
    assert_eq!(exit, Some(Exit::Code(0)), "`loggos {arguments}` has failed:\n{output}");
    output
}

/// The flags that lead a command to a server.
fn addresses_of(host: Host) -> String {
    format!("--bootstrap {}:{PORT} --http {}:{HTTP_PORT}", name_of(host), address_of(host))
}

/// What `loggos doctor` prints.
pub async fn doctor(world: &World) -> String {
    let addresses = addresses_of(world.pick(&world.members()));
    execute(world, &format!("doctor {addresses}")).await;
    world.take_output(world.plan.operator_host())
}

/// Whether `loggos doctor` has a warning or an error with these words.
pub async fn doctor_reports(world: &World, words: &str) -> bool {
    let output = doctor(world).await;
    let is_finding = |line: &&str| line.starts_with("warning") || line.starts_with("error");
    output.lines().filter(is_finding).any(|line| line.contains(words))
}

/// Previews and then holds the first unclean election that `loggos doctor` advises. Returns what the election
/// has printed.
pub async fn elect_as_advised(world: &World) -> String {
    let report = doctor(world).await;
    let mut commands = report.split('`').filter_map(|quote| quote.strip_prefix("loggos "));
    let advised = commands.find(|command| command.contains("--unclean"));
    let advised = advised.unwrap_or_else(|| panic!("doctor advises no unclean election:\n{report}"));

    let words = Vec::from_iter(advised.split_whitespace().filter(|word| *word != "--execute"));
    let preview = format!("{} --bootstrap {}:{PORT}", words.join(" "), name_of(world.pick(&world.members())));

    let host = world.plan.operator_host();
    run_on(world, host, &preview).await;
    run_on(world, host, &format!("{preview} --execute")).await
}

/// Repeats `loggos config set` for all brokers until it succeeds, whatever the value deletes.
pub async fn set_config(world: &World, name: &str, value: &str) {
    let server = name_of(world.pick(&world.members()));
    let arguments = format!("config set {name}={value} --allow-data-loss --bootstrap {server}:{PORT}");
    let done = world.retry(async || run(world, &arguments).await);
    world.require("a change of a config", LIVENESS_TIMEOUT, done).await;
}

/// Repeats `loggos broker retire` until it says that the machine may go.
pub async fn retire(world: &World, host: Host) {
    let broker = world.oracle().broker_of(host);
    let retired = world.retry(async || {
        let admitted = world.cluster().admitted();
        let addresses = addresses_of(world.pick(&admitted));

        let retired = run(world, &format!("broker retire {broker} {addresses}")).await;
        // The controller forgets a broker that is empty and long gone, so there may be nothing left to do.
        if retired.is_none() && !world.members().contains(&host) && whole_ensemble(world).await.is_some() {
            return is_empty(world, host).await.then_some(());
        }
        retired
    });
    world.require("a retirement", RETIREMENT_TIMEOUT, retired).await;
}

/// Repeats `loggos broker maintenance` until it succeeds. `flags` is empty, or begins with a space.
pub async fn maintenance(world: &World, host: Host, flags: &str) {
    let broker = world.oracle().broker_of(host);
    let arguments = format!("broker maintenance {broker} --bootstrap {}:{PORT}{flags}", name_of(host));
    let done = world.retry(async || run(world, &arguments).await);
    world.require("a change of a broker's maintenance", LIVENESS_TIMEOUT, done).await;
}

/// Whether any member knows that a broker has no replica. The others' metadata may lag.
async fn is_empty(world: &World, host: Host) -> bool {
    let broker = world.oracle().broker_of(host);
    for member in world.members() {
        let Some(metadata) = routing::metadata(world, member).await else { continue };
        if metadata.partitions.iter().all(|partition| !partition.replicas.contains(&broker)) {
            return true;
        }
    }
    false
}

/// Checks a server whose machine may go. The balancer would soon repair what a retirement has left, so this
/// must follow at once. No fault may be under way.
pub async fn check_retirement(world: &World, host: Host) {
    assert!(is_empty(world, host).await, "server-{host} has retired, but still has replicas");
}

/// Whether `loggos health` would pass on this server.
pub async fn is_ready(world: &World, host: Host) -> bool {
    get(world, host, "/readyz").await.is_some()
}

/// Whether `loggos health --in-sync` would pass on this server.
pub async fn is_in_sync(world: &World, host: Host) -> bool {
    get(world, host, "/readyz/in-sync").await.is_some()
}

/// Has a result if `loggos health --can-stop` would pass on this server.
pub async fn can_stop(world: &World, host: Host) -> Option<()> {
    get(world, host, "/readyz/can-stop").await.map(drop)
}

/// Whether the number of voters is odd and as high as can be. Five need not vote if a zone has three of them.
fn has_enough_voters(world: &World, members: &[Host], voters: usize) -> bool {
    let most = if members.len().is_multiple_of(2) { members.len() - 1 } else { members.len() };
    let has_majority =
        |zone: &Vec<Host>| zone.iter().filter(|host| members.contains(host)).count() > most / 2;
    let is_crowded = most == SERVERS_MAX && world.plan.differences.hosts_by_zone().iter().any(has_majority);

    voters == most || (is_crowded && voters == REDUNDANT)
}

/// Has a result if all members are in sync, and each lists the same ensemble: them, with enough voters.
pub async fn whole_ensemble(world: &World) -> Option<()> {
    if world.cluster().is_private {
        return Some(());
    }

    let members = world.members();
    let host_of = |member: &Value| host_at(member["peer"].as_str().unwrap());
    let mut lists = Vec::new();
    for host in &members {
        get(world, *host, "/readyz/in-sync").await?;
        let status: Value = serde_json::from_str(&get(world, *host, "/commands/status").await?).unwrap();
        let listed = status["members"].as_array().unwrap();

        let mut hosts: Vec<Host> = listed.iter().map(host_of).collect();
        hosts.sort_unstable();
        let voters: Hosts = listed.iter().filter(|one| one["role"] == "voter").map(host_of).collect();
        if hosts != members || !has_enough_voters(world, &members, voters.len()) {
            world.note(format_args!("server-{host} lists the ensemble {}", status["members"]));
            return None;
        }
        lists.push(voters);
    }

    placement::note_voters(world, &lists);
    Some(())
}

/// The body of a response with the status 200.
async fn get(world: &World, host: Host, path: &str) -> Option<String> {
    let mut connection = Connection::to_port(world, host, HTTP_PORT);
    // `/readyz/can-stop` takes up to 1.5 s.
    connection.timeout = Duration::from_secs(3);
    connection.write(format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", address_of(host)).as_bytes()).await?;

    let response = String::from_utf8(connection.read_to_end().await?).unwrap();
    let (head, body) = response.split_once("\r\n\r\n")?;
    if head.split(' ').nth(1) != Some("200") {
        world.note(format_args!("{path} of server-{host}: {}", body.trim_end()));
        return None;
    }
    Some(body.to_owned())
}
