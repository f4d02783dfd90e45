//! Registrations that race on three brokers, which are killed and whose disks fail: no id is lost or given
//! twice (schema-registry#858, karapace#876).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use loggos_harness::schemas::record;
use loggos_harness::{DEADLINE, eventually};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::Value::Null;
use serde_json::{Value, json};

use super::cluster::{Cluster, insist, leader_in_sync};
use crate::support::faulty_disk::Fault;

const WRITERS: usize = 9;
const SUBJECTS: usize = 97;

#[test]
fn racing_registrations_survive_a_kill_also_under_secure() {
    for is_secured in [false, true] {
        race(&mut Cluster::start(is_secured), 60, 1, &[None]);
    }
}

#[test]
#[ignore = "takes minutes: make chaos"]
fn chaos_of_racing_registrations() {
    let count = loggos_seeds::number("LOGGOS_REGISTRATIONS").unwrap_or(10_000) as usize;
    let faults = [
        None,
        Some(Fault::Failed),
        None,
        Some(Fault::Hung),
        Some(Fault::FailedSyncs),
        Some(Fault::Slow(Duration::from_millis(300))),
    ];
    race(&mut Cluster::start(false), count, (count / 400).max(faults.len()), &faults);
}

/// Each schema is sent by two writers, to two subjects.
fn subject_and_schema(number: usize) -> (String, String) {
    (format!("race{}", number % SUBJECTS), record("Race", [format!("f{}", number / 2)]))
}

/// Makes `count` registrations, and meanwhile `rounds` of the faults in turn; `None` is a kill.
fn race(cluster: &mut Cluster, count: usize, rounds: usize, faults: &[Option<Fault>]) {
    let Cluster { servers, disks, apis, .. } = cluster;
    let (next, given) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    // Writers wait here for the next fault, so that every fault meets some of them.
    let allowed = AtomicUsize::new(count / (rounds + 1));
    let done = || given.lock().expect("no panic").len();
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (apis, next, given, allowed) = (&*apis, &next, &given, &allowed);
            scope.spawn(move || {
                let mut rng = SmallRng::seed_from_u64(writer as u64);
                for number in
                    std::iter::repeat_with(|| next.fetch_add(1, SeqCst)).take_while(|number| *number < count)
                {
                    let began = Instant::now();
                    while number >= allowed.load(SeqCst) && began.elapsed() < 2 * DEADLINE {
                        std::thread::sleep(Duration::from_millis(10));
                    }
                    let (subject, schema) = subject_and_schema(number);
                    let response = insist(
                        apis,
                        &mut rng,
                        &format!("POST /subjects/{subject}/versions"),
                        &json!({ "schema": schema }),
                    );
                    let found =
                        insist(apis, &mut rng, &format!("GET /schemas/ids/{}", response["id"]), &Null);
                    assert_eq!(found["schema"], schema, "every broker knows an acknowledged id");
                    given.lock().expect("no panic").insert(number, response);
                }
            });
        }
        let wait_for = |target: usize| {
            while done() < target {
                let before = done();
                eventually("registrations go on", || done() > before);
            }
        };
        for (round, fault) in faults.iter().cycle().take(rounds).enumerate() {
            wait_for(allowed.load(SeqCst));
            let leader = leader_in_sync(servers, apis, "_schemas");
            let (victim, start) = (if round % 4 == 3 { (leader + 1) % 3 } else { leader }, done());
            allowed.store(count * (round + 2) / (rounds + 1), SeqCst);
            wait_for(start + 3);
            match fault {
                None => servers[victim].kill(),
                Some(fault) => disks[victim].inject(*fault, "/broker/"),
            }
            let (began, target) = (Instant::now(), allowed.load(SeqCst));
            while done() < target && began.elapsed() < Duration::from_secs(8) {
                std::thread::sleep(Duration::from_millis(10));
            }
            match fault {
                None => servers[victim].restart(),
                Some(_) => disks[victim].heal(),
            }
        }
    });
    let given = given.into_inner().expect("no panic");
    let mut schemas = BTreeMap::new();
    for (number, response) in &given {
        let schema = number / 2;
        assert_eq!(
            *schemas.entry(response["id"].as_u64()).or_insert(schema),
            schema,
            "id {} has two schemas",
            response["id"]
        );
    }
    assert_eq!((given.len(), schemas.len()), (count, count.div_ceil(2)), "a schema has one id");
    let mut rng = SmallRng::seed_from_u64(0);
    for api in apis.chunks(1) {
        let pages = (0..=count)
            .step_by(1000)
            .map(|offset| insist(api, &mut rng, &format!("GET /schemas?offset={offset}"), &Null));
        let all: Vec<Value> = pages.flat_map(|page| page.as_array().cloned().expect("a list")).collect();
        let stored: BTreeMap<_, _> =
            all.iter().map(|one| ((one["subject"].as_str(), one["version"].as_u64()), one)).collect();
        assert_eq!(stored.len(), count, "a retry adds no version");
        for (number, response) in &given {
            let (subject, schema) = subject_and_schema(*number);
            let found = stored[&(Some(subject.as_str()), response["version"].as_u64())];
            assert_eq!((&found["id"], &found["schema"]), (&response["id"], &json!(schema)));
        }
    }
    eprintln!("{count} registrations got {} ids under {rounds} faults", schemas.len());
}
