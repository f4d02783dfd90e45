//! A secured cluster loses a disk and repairs a segment while a mirror copies from it.

use loggos_harness::cluster::segments;
use loggos_harness::{STEADY, Server, eventually, free_port, loggos};

use crate::support::faulty_disk::{Fault, FaultyDisk};
use crate::support::scratch::{Scratch, records, values};

const TOPIC: &str = "orders";
const ROUND: usize = 200;

/// The leader and the size of the ISR, as this server describes them.
fn state(server: &Server) -> Option<(usize, usize)> {
    let line = format!("topic describe {TOPIC} {}", server.as_server());
    let described = String::from_utf8(loggos(&Vec::from_iter(line.split(' '))).stdout).ok()?;
    let row = Vec::from_iter(described.lines().find(|line| line.starts_with('0'))?.split_whitespace());
    Some((row[1].parse::<usize>().ok()? - 1, row[4].split(',').count()))
}

fn leader_when_in_sync(server: &Server, replicas: usize) -> usize {
    let mut found = None;
    eventually(&format!("{replicas} replicas are in sync"), || {
        found = state(server).filter(|(_, in_sync)| *in_sync == replicas);
        found.is_some()
    });
    found.expect("a leader").0
}

#[test]
fn a_mirror_of_a_secured_cluster_gets_every_record_across_a_failed_disk_and_a_repair() {
    let (dir, target) = (Scratch::new(), Server::start(&STEADY));
    let peers = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let disks = [(); 3].map(|()| FaultyDisk::new());
    let mut servers = [0, 1, 2].map(|at| {
        let flags = format!(
            "--secure --session-timeout-ms 8000 --set loggos.journal.bytes=33554432 --broker-id {} --servers {} \
             --peer-listen {} --bulk-listen 127.0.0.1:{}",
            at + 1,
            peers.join(","),
            peers[at],
            free_port()
        );
        disks[at].server(&dir.path(&at.to_string()), &[], &Vec::from_iter(flags.split(' ')))
    });
    let logs = servers.each_mut().map(Server::spawn);
    servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
    dir.ok(&format!("topic create {TOPIC} --partitions 1 --config segment.bytes=1000 --data-dir 0"));
    dir.ok(&format!("user create app --produce {TOPIC} --mirror-from {TOPIC} --data-dir 0"));
    let _mirror = dir.start(&format!("mirror --from-config app.properties --to {}", target.bootstrap()));
    let mut written = Vec::new();
    let mut write = || {
        let lines = Vec::from_iter((written.len()..written.len() + ROUND).map(|number| number.to_string()));
        dir.produce(&format!("{TOPIC} --client-config app.properties"), lines.join("\n"));
        written.extend(lines);
    };

    let sick = leader_when_in_sync(&servers[0], 3);
    write();
    disks[sick].inject(Fault::Failed, "/broker/");
    write();
    assert_ne!(leader_when_in_sync(&servers[(sick + 1) % 3], 2), sick);
    disks[sick].heal();

    let corrupt = leader_when_in_sync(&servers[sick], 3);
    write();
    assert_eq!(servers[corrupt].stop(), Some(0));
    let (path, healthy) = segments(&servers[corrupt], TOPIC).remove(0);
    let mut bytes = healthy.clone();
    bytes[healthy.len() - 3] ^= 1;
    std::fs::write(&path, bytes).expect("a writable segment");
    servers[corrupt].restart();
    write();
    eventually("the segment is repaired", || std::fs::read(&path).is_ok_and(|bytes| bytes == healthy));
    leader_when_in_sync(&servers[corrupt], 3);
    assert_eq!(values(&records(&target.bootstrap(), TOPIC, written.len())), written);
}
