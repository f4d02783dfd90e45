//! What `loggos tier`, `topic describe`, `doctor` and the console say of tiered storage.

use std::fs;

use loggos_harness::{Server, eventually, http_get, loggos};
use loggos_protocol::tiering::enable_command;
use serde_json::{Value, json};

use super::fixture::{EVICTING, Tiered};
use super::restore::take_exact_snapshot;
use crate::support::doctor::{Doctor, Kind};
use crate::support::scratch::Scratch;

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

#[test]
fn sizes_and_previews_count_both_tiers() {
    let tiered = Tiered::lone(&[]);
    tiered.cli("topic create local --config remote.storage.enable=false");
    tiered.create("a", "");
    tiered.produce("a", 300);
    tiered.wait_until_evicted("a");
    tiered.alter("a", "local.retention.ms=1h");
    tiered.produce("a", 100);
    assert!(tiered.cli("tier snapshot").contains("is exact"));

    let status = parsed(&tiered.cli("tier status --json"));
    assert_eq!([&status["store"], &status["restored_empty"]], [&json!(tiered.url), &json!(["local"])]);
    assert_eq!(status["findings"], json!([]));
    assert!(status["exact_age_ms"].is_i64() && status["last_exact_snapshot"]["number"].is_u64(), "{status}");
    let partition = &status["topics"]["a"]["partitions"]["0"];
    let offsets =
        ["log_start", "local_start", "tiered_end", "high_watermark"].map(|key| partition[key].as_i64());
    assert_eq!(offsets, [0, 300, 300, 400].map(Some));
    let text = tiered.cli("tier status");
    for words in ["last exact snapshot", "owner", "303 kB", "101 kB", "brings them back empty: local"] {
        assert!(text.contains(words), "{text}");
    }

    let described = tiered.cli("topic describe a");
    assert!(described.contains("0-299") && described.contains("300-399"), "{described}");
    assert!(tiered.cli("topic list --long").contains("404 kB"));
    let preview = tiered.cli("topic delete-records a --before 350");
    assert!(preview.contains("Deletes up to 350 records, written"), "{preview}");
    assert!(preview.contains("They leave the tier with their last snapshot, in 24 hours"), "{preview}");
    let preview = tiered
        .cli("topic alter a --config retention.bytes=203000 --config local.retention.bytes=1 --dry-run");
    assert!(preview.contains("deletes up to 200 records"), "{preview}");
    let page = http_get(tiered.servers[0].addresses().http, "/ui/topics/a").1;
    for words in ["Tiered storage", "0–299", "300–399", "404 kB"] {
        assert!(page.contains(words), "{page}");
    }
}

#[test]
fn verify_names_each_lost_object_without_a_cluster_and_doctor_those_that_consumers_miss() {
    let (mut tiered, scratch) = (Tiered::lone(&[]), Scratch::new());
    let (at, verify) = (format!("--bootstrap {}", tiered.bootstrap()), format!("tier verify {}", tiered.url));
    tiered.create("a", "");
    for _ in 0..3 {
        tiered.produce("a", 10);
        tiered.wait_until_evicted("a");
    }
    tiered.cli("topic create quiet --partitions 1");
    tiered.produce("quiet", 1);
    tiered.cli("tier snapshot");
    scratch.run(&format!("tier verify --all {at}"), 0, &["none is missing or corrupt"]);

    let (parts, pack) = (tiered.objects("parts"), tiered.objects("packs").pop().expect("a pack"));
    let aside = scratch.path("aside");
    fs::rename(&parts[0], &aside).expect("moved");
    let reader = scratch.start(&format!("consume a --from beginning {at}"));
    eventually("doctor names the part", || {
        let output = loggos(&["doctor", "--bootstrap", &tiered.bootstrap()]);
        output.status.code() == Some(2)
            && String::from_utf8_lossy(&output.stdout).contains("lacks tiered records of a-0")
    });
    let lost = Doctor::of(&tiered.servers[0]).finds(Kind::TierLostObject);
    fs::rename(&aside, &parts[0]).expect("put back");
    lost.goes();
    drop(reader);
    tiered.servers[0].kill();
    fs::remove_file(&parts[0]).expect("removed");

    let flip = |path: &std::path::Path, from_end: bool| {
        let mut content = fs::read(path).expect("an object");
        let at = if from_end { content.len() - 1 } else { 100 };
        content[at] ^= 1;
        fs::write(path, content).expect("written");
        path.file_name().expect("a name").to_string_lossy().into_owned()
    };
    let missing = format!("{} is missing (a-0)", parts[0].file_name().expect("a name").display());
    let (part, pack) =
        (flip(&parts[1], false) + " is corrupt (a-0)", flip(&pack, false) + " is corrupt (quiet-0)");
    scratch.run(&verify, 1, &["3 missing or corrupt objects", &missing, &part, &pack]);
    scratch.run(&format!("{verify} --quick"), 1, &["1 missing or corrupt object", &missing]);
    let snapshot = flip(&tiered.objects("snapshots").pop().expect("a snapshot"), true) + " is corrupt";
    scratch.run(&verify, 1, &[&snapshot]);
    scratch.run("tier verify nowhere", 1, &["has no snapshot"]);
}

#[test]
fn a_server_without_the_option_has_no_tier_and_then_no_backup() {
    let (mut server, scratch) = (Server::start(&[]), Scratch::new());
    let at = format!("--bootstrap {}", server.bootstrap());
    scratch.run(&format!("tier status {at}"), 1, &["no broker reports a tier"]);
    scratch.run(&format!("tier snapshot {at}"), 1, &["no --tier and no tiered topic"]);
    assert!(
        !String::from_utf8_lossy(&loggos(&["doctor", "-b", &server.bootstrap()]).stdout).contains("tier")
    );
    scratch.ok(&format!("topic create a {EVICTING} {at}"));
    eventually("the tier is in use", || {
        loggos(&["tier", "status", "-b", &server.bootstrap()]).status.success()
    });
    scratch.run(&format!("tier status {at}"), 0, &["no backup"]);

    let no_backup = Doctor::of(&server).finds(Kind::Tier);
    server.stop();
    fs::rename(server.data_dir().join("tier"), scratch.path("tier")).expect("moved");
    server.restart_with(&["--tier", &scratch.path("tier").to_string_lossy()]);
    no_backup.goes();
}

#[test]
fn a_backup_names_the_topics_that_are_older_than_its_store() {
    let (mut server, scratch) = (Server::start(&[]), Scratch::new());
    for topic in ["orders", "scratch"] {
        scratch.produce(&format!("{topic} -b {}", server.bootstrap()), "record\n");
    }
    let url = scratch.path("store").display().to_string();
    server.stop();
    server.restart_with(&["--tier", &url]);

    let at = format!("-b {}", server.bootstrap());
    let [orders, other] = ["orders", "scratch"].map(|topic| enable_command(&topic.into()));
    scratch.run(&format!("tier snapshot {at}"), 1, &[&orders, &other]);
    scratch.ok(&format!("topic alter scratch -c remote.storage.enable=false {at}"));
    scratch.run(&format!("tier snapshot {at}"), 1, &[&orders]);

    let drill = Tiered::start(1, Some(&url), &[]);
    let restore = format!("restore {url} --read-only {}", drill.servers[0].as_server());
    scratch.run(&format!("{restore} --dry-run --skip-topic orders"), 0, &["come back empty: scratch"]);
    scratch.run(&restore, 1, &["lacks records", &orders]);

    let untiered = Doctor::of(&server).finds(Kind::UntieredTopic);
    untiered.run("topic alter orders");
    untiered.goes();
    take_exact_snapshot(&server);
}

#[test]
fn the_findings_about_a_store_go_once_it_is_repaired() {
    let scratch = Scratch::new();
    fs::create_dir(scratch.path("store")).expect("a directory");
    scratch.write("store/snapshots", "no directory");
    let often = "loggos.tier.snapshot.interval.ms=200;loggos.tier.orphan.scan.interval.ms=200";
    let tiered = Tiered::start(1, Some(&scratch.path("store").to_string_lossy()), &["--set", often]);
    let doctor = Doctor::with(&["--bootstrap", &tiered.bootstrap()]);

    let stale = doctor.finds(Kind::TierStaleSnapshot);
    fs::remove_file(scratch.path("store/snapshots")).expect("removed");
    doctor.no_longer_finds(Kind::TierRefused);
    stale.run("tier snapshot");
    stale.goes();

    scratch.write("store/parts", "no directory");
    let garbage = doctor.finds(Kind::TierGarbage);
    fs::remove_file(scratch.path("store/parts")).expect("removed");
    garbage.goes();

    // The part is evicted, so no broker can upload it again.
    tiered.create("a", "");
    tiered.produce("a", 10);
    tiered.wait_until_evicted("a");
    let part = tiered.objects("parts").pop().expect("a part");
    fs::rename(&part, scratch.path("aside")).expect("moved");
    let missing = doctor.finds(Kind::TierMissingObjects);
    let verify = missing.command("tier verify").trim_start_matches("loggos ");
    let name = part.file_name().expect("a name").to_string_lossy();
    scratch.run(&format!("{verify} --bootstrap {}", tiered.bootstrap()), 1, &[&name]);
    fs::rename(scratch.path("aside"), &part).expect("put back");
    missing.goes();
}
