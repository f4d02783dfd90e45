//! Three servers whose disks can fail, each with a client of its `--api-listen`.

use std::time::{Duration, Instant};

use loggos_harness::schemas::Schemas;
use loggos_harness::{ANY_PORT, DEADLINE, Server, eventually, free_address, http_get, until};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::Value;

use crate::http_records::fixture::PASSWORD;
use crate::support::faulty_disk::FaultyDisk;
use crate::support::scratch::Scratch;
use crate::support::secured::wait_until_ready;

pub struct Cluster {
    /// Brokers 1 to 3.
    pub servers: Vec<Server>,
    pub disks: [FaultyDisk; 3],
    pub apis: [Schemas; 3],
    /// With a secured cluster it has `admin.properties`.
    pub dir: Scratch,
}

impl Cluster {
    pub fn start(is_secured: bool) -> Self {
        let (disks, peers) =
            ([(); 3].map(|()| FaultyDisk::new()), [(); 3].map(|()| free_address().to_string()));
        let (dir, addresses, ensemble) = (Scratch::new(), [(); 3].map(|()| free_address()), peers.join(","));
        let server = |at: usize| {
            let (id, peer, api) = (at + 1, &peers[at], addresses[at]);
            let line = format!(
                "--broker-id {id} --servers {ensemble} --peer-listen {peer} --bulk-listen {ANY_PORT} \
                 --api-listen {api} --session-timeout-ms 2000 --set log.cleaner.backoff.ms=100"
            );
            let options: Vec<_> = line.split_whitespace().chain(is_secured.then_some("--secure")).collect();
            disks[at].server(&dir.path(&at.to_string()), &[], &options)
        };
        let mut servers: Vec<Server> = (0..3).map(server).collect();
        let logs: Vec<_> = servers.iter_mut().map(Server::spawn).collect();
        servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
        let mut apis = addresses.map(Schemas::at);
        if is_secured {
            wait_until_ready(servers[0].data_dir(), 6);
            dir.write("password", PASSWORD);
            dir.ok(&format!("user create admin --admin --password-file password {}", servers[0].as_server()));
            for (api, address) in apis.iter_mut().zip(addresses) {
                *api = Schemas::secured(&servers[0], "");
                api.url = format!("https://admin:{PASSWORD}@{address}");
                eventually("each broker knows the user", || api.send("PUT /config", Value::Null).0 != 401);
            }
        }
        Self { servers, disks, apis, dir }
    }
}

/// Waits until all replicas are in sync, and returns the index of the server that leads partition 0.
pub fn leader_in_sync(servers: &[Server], apis: &[Schemas], topic: &str) -> usize {
    let is_in_sync = |server: &Server| http_get(server.addresses().http, "/readyz/in-sync").0 == 200;
    eventually("all replicas are in sync", || servers.iter().all(is_in_sync));
    let line = format!("GET /topics/{topic}/partitions/0");
    until("a leader", || apis[0].send(&line, Value::Null).1["leader"].as_u64()) as usize - 1
}

/// The response of any broker that isn't down or unavailable. Any other error is a bug.
pub fn insist(apis: &[Schemas], rng: &mut SmallRng, line: &str, body: &Value) -> Value {
    let began = Instant::now();
    loop {
        match apis[rng.random_range(0..apis.len())].send(line, body.clone()) {
            (200, response) => return response,
            (0 | 503, _) if began.elapsed() < 4 * DEADLINE => std::thread::sleep(Duration::from_millis(20)),
            (status, response) => panic!("{line}: {status} {response}"),
        }
    }
}
