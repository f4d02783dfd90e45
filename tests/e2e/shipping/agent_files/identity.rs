//! After any change to a file, each line arrives once, in order, under its own path.

use std::os::unix::fs::MetadataExt;

use loggos_harness::{eventually, have};

use super::Site;

#[test]
fn the_target_of_a_link_is_rotated_as_the_kubelet_does_it() {
    let mut site = Site::new("containers/*.log");
    let link = "containers/web.log";
    site.sh("mkdir pods containers; echo 1 >pods/0.log; ln -s $PWD/pods/0.log containers/web.log")
        .start()
        .gets(link, [1]);
    site.sh("cd pods; exec >>0.log; mv 0.log 0.log.20250601-101010; echo 2; echo 3 >0.log")
        .gets(link, 2..=3)
        .stop();
    site.sh("cd pods; for n in 4 6; do echo $n >>0.log; gzip 0.log.*0; mv 0.log 0.log.2025060$n-101010; echo $((n+1)) >0.log; done");
    site.start().gets(link, 4..=7).until("files_lost", 0).ends();
}

#[test]
fn a_link_is_pointed_at_another_file() {
    let mut site = Site::new("current");
    site.sh("echo 1 >cdr15; ln -s cdr15 current").start().gets("current", [1]);
    site.sh("echo 2 >>cdr15; echo 3 >cdr16; ln -sf cdr16 current").gets("current", 2..=3).stop();
    site.sh("echo 4 >>cdr16; echo 5 >cdr17; ln -sf cdr17 current").once().gets("current", 4..=5);
}

#[test]
fn a_file_with_several_names_is_read_once() {
    let mut site = Site::new("**/*.log");
    site.sh("echo 1 >a.log; ln a.log b.log; ln -s a.log c.log; ln -s . loop").start().gets("a.log", [1]);
    site.sh("echo 2 >>b.log").gets("a.log", [2]).lists(&["b.log duplicate", "c.log duplicate"]).ends();
}

#[test]
fn files_of_one_name_in_two_directories_stay_apart() {
    let mut site = Site::new("*/0.log");
    site.sh("mkdir a b; echo ready | tee a/0.log >b/0.log").once();
    site.sh("for d in a b; do for n in 1 2; do echo $d$n >>$d/0.log; mv $d/0.log $d/0.log.2025060$n; done; echo ${d}3 >$d/0.log; done");
    site.once().add("a/0.log", ["ready", "a1", "a2", "a3"]).gets("b/0.log", ["ready", "b1", "b2", "b3"]);
}

#[test]
fn a_file_keeps_the_input_that_found_it() {
    let config =
        "[[files]]\npaths = ['*.log']\n[[files]]\ntopic = 'second'\npaths = ['**/*']\nexclude = ['./*.txt']";
    let mut site = Site::with(config, &[]);
    site.sh("mkdir app; echo 1 >a.log; echo web >app/a.log; echo deep >app/b.txt; echo no >b.txt").once();
    site.sh("echo 2 >>a.log; mv a.log a.log.2; echo 3 >a.log.1; echo 4 >a.log").once().gets("a.log", 1..=4);
    let mut others: Vec<_> =
        site.records("second").iter().map(|record| record["value"].to_string()).collect();
    others.sort();
    assert_eq!(others, ["\"deep\"", "\"web\""]);
}

#[test]
fn numbered_instances_with_equal_lines_are_logs_of_their_own() {
    let mut site = Site::new("w*.log");
    site.sh("echo ready | tee w.log >w-1.log").start().add("w.log", ["ready"]).gets("w-1.log", ["ready"]);
    site.sh("mv w.log w.log.1; echo ready | tee w.log w.3.log >w-2.log");
    site.add("w.log", ["ready"]).add("w-2.log", ["ready"]).gets("w.3.log", ["ready"]);
    site.sh("echo two >>w-2.log").gets("w-2.log", ["two"]).ends();
}

#[test]
fn rotated_files_are_found_under_any_name() {
    let names = "a.log.1 a.log-20250601 a.log.2025-06-01T10-00-00Z a-2025-06-01T10-00-00.000.log a.1.log a-1.log a.log.old \
                 a.log.bak a.old.log a.log.prev a.log.Jun-01-2025 yesterday yesterday.log old/a.log";
    let each =
        |script| format!("n=0; for name in {names}; do mkdir -p $n/old; (cd $n; {script}); n=$((n+1)); done");
    let mut site = Site::new("*/*.log");
    site.sh(&each("echo 1 >a.log"))
        .once()
        .sh(&each("echo 2 >>a.log; mv a.log $name; echo 3 >a.log"))
        .once()
        .once();
    (1..names.split(' ').count()).for_each(|n| _ = site.add(&format!("{n}/a.log"), 1..=3));
    site.gets("0/a.log", 1..=3);
}

#[test]
fn several_rotations_are_read_in_order_while_the_clock_runs_backwards() {
    let mut site =
        Site::with("[[files]]\npaths = ['a.log', 'b', 'c.log', 'd.log']\nrotated-to = ['old']", &[]);
    site.sh("mkdir old; echo history >a.log.9; echo 0 | tee a.log b c.log >d.log").once();
    site.sh("gzip a.log.9; for n in 1 2 3; do echo $n | tee -a a.log b c.log >>d.log; touch -d \"$n days ago\" ?.log b
             mv a.log a.log.$((4-n)); mv b b.$((4-n)).log; mv c.log c-$n.log; mv d.log old/d.log-2025060$n; done
             echo 4 | tee a.log b c.log >d.log");
    site.once().add("a.log", 0..=4).add("b", 0..=4).add("c.log", 0..=4).gets("d.log", 0..=4);
}

mod with_peers {
    use super::*;

    #[test]
    fn rotated_files_are_read_in_each_compression() {
        let mut site = Site::new("a.log*");
        site.sh("echo 0 >a.log").once().add("a.log", [0]);
        for (n, program) in
            ["gzip", "xz", "bzip2", "zstd"].into_iter().filter(|program| have(program)).enumerate()
        {
            let name = format!("a.log.{}", 4 - n);
            site.sh(&format!("echo {program} >>a.log; mv a.log {name}; {program} -q {name}; rm -f {name}"))
                .add("a.log", [program]);
        }
        site.sh("echo last >a.log").once().once().gets("a.log", ["last"]);
    }
}

#[test]
fn a_pattern_that_matches_rotated_files_sends_nothing_twice() {
    let mut site = Site::new("a.log*");
    site.sh("echo old >a.log.1; echo 0 >a.log").start().add("a.log.1", ["old"]).gets("a.log", [0]);
    for (n, rotate) in (1..).zip(["mv", "cp", "cp", "mv"]) {
        site.sh(&format!("for n in $(seq {n} -1 1); do mv a.log.$n a.log.$((n+1)); done; {rotate} a.log a.log.1; echo {n} >a.log"));
        site.gets("a.log", [n]);
    }
    site.sh("gzip a.log.[2-5]; mv a.log a.log.0; echo 5 >a.log").gets("a.log", [5]).ends();
}

#[test]
fn restored_moved_and_replaced_files_go_on_where_they_were() {
    let mut site = Site::new("*/*.log");
    site.sh("mkdir a; echo old | gzip >a/x.log.1.gz; echo 1 >a/x.log").once();
    site.sh("cp -r a b; rm -r a; mv b a; echo 2 >>a/x.log").start().gets("a/x.log", 1..=2);
    site.sh("seq 2000 >new; mv new a/x.log").gets("a/x.log", 3..=2_000);
    site.sh(": >a/x.log")
        .until("files_truncated", 1)
        .sh("seq 2001 >new; cat new >>a/x.log")
        .gets("a/x.log", [2_001]);
    site.sh("mv a b").until("files_followed", 2).sh("echo 2002 >>b/x.log").gets("b/x.log", [2_002]).stop();
    site.sh("cp -r b c; rm -r b; echo 2003 >>c/x.log").once().gets("c/x.log", [2_003]);
    site.sh("mv c/x.log c/x.log~; seq 2004 >c/x.log").once().once().gets("c/x.log", [2_004]);
}

#[test]
fn a_file_that_is_written_anew_is_read_from_its_start() {
    let mut site = Site::new("*.log");
    site.sh("seq 400 >a.log; seq 400 >b.log").once().add("a.log", 1..=400).add("b.log", 1..=400);
    site.sh("rm a.log; (seq 399; seq 9) | tee a.log >b.log").once();
    site.add("a.log", (1..=399).chain(1..=9)).gets("b.log", (1..=399).chain(1..=9));
}

#[test]
fn holes_and_preallocated_zeros_are_not_shipped() {
    let mut site = Site::new("*.log");
    site.sh("echo 1 | tee a.log >b.log; truncate -s 1M b.log").start().add("a.log", [1]).gets("b.log", [1]);
    site.sh("echo 2 >>a.log; cp a.log a.log.1; : >a.log; truncate -s 4000000001 a.log; echo 3 >>a.log")
        .gets("a.log", 2..=3);
    site.sh("echo 2 | dd of=b.log bs=2 seek=1 conv=notrunc status=none").gets("b.log", [2]).ends();
}

#[test]
fn directories_come_and_go() {
    let mut site = Site::new("srv/**/*.log");
    site.start().sh("mkdir -p srv/x/y; : >srv/x/y/a.log; echo 1 >srv/x/b.log").gets("srv/x/b.log", [1]);
    site.sh("echo 1 >>srv/x/y/a.log").gets("srv/x/y/a.log", [1]);
    site.sh("rm -r srv; mkdir -p srv/x; echo 2 >srv/x/b.log").gets("srv/x/b.log", [2]).stop();
    assert!(!site.sh("mv srv ../unmounted").try_once().0);
    site.sh("mv ../unmounted srv; echo 3 >>srv/x/b.log").once().gets("srv/x/b.log", [3]);
}

#[test]
fn a_writer_that_keeps_the_rotated_file_is_still_followed() {
    let mut site = Site::with("rotated-wait-ms = 50\n[[files]]\npaths = ['a.log']", &[]);
    site.sh("echo 1 >a.log").start().gets("a.log", [1]).sh("mv a.log a.log.1").until("open_files", 0);
    site.sh("echo 2 >>a.log.1").gets("a.log", [2]).sh("echo 3 >a.log").gets("a.log", [3]).ends();
}

#[test]
fn a_log_that_began_and_was_rotated_while_the_agent_was_down_is_read_whole() {
    let mut site = Site::new("*.log");
    site.sh("touch a.log; echo history >a.log.1")
        .once()
        .sh("echo 1 >b.log.1; echo 2 >b.log")
        .once()
        .gets("b.log", 1..=2);
}

#[test]
fn a_kill_before_the_first_checkpoint_loses_no_rotated_file() {
    let mut site = Site::new("*.log");
    site.sh("sed -i 's/^commit-ms.*/commit-ms = 60000/' ../agent.toml; touch a.log").start().agent.kill();
    site.sh("sleep 0.05; echo 1 >>a.log; mv a.log a.log.1; echo 2 >a.log").once();
    assert_eq!(site.records(&site.topic).len(), 2);
}

#[test]
fn from_end_applies_to_the_first_start_of_a_pattern_only() {
    let mut site = Site::with("[[files]]\npaths = ['*.log']\nfrom = 'end'", &[]);
    site.sh("echo old >a.log")
        .once()
        .sh("echo 1 | tee b.log >>a.log")
        .once()
        .add("a.log", [1])
        .gets("b.log", [1]);
}

#[test]
fn from_end_holds_for_a_later_pattern_and_skips_no_file_of_an_earlier_one() {
    let mut site = Site::with("[[files]]\npaths = ['a*.log']\nfrom = 'end'", &[]);
    let set_paths = |paths: &str| format!("sed -i \"s/^paths.*/paths = [{paths}]/\" ../agent.toml");
    site.sh("for name in a1.log b.log c.txt; do echo old $name >$name; done").once();

    site.sh("echo 1 >a2.log").sh(&set_paths("'*.log'")).once();
    site.sh("echo 1 >>b.log").once().add("a2.log", [1]).gets("b.log", [1]);

    site.sh(&set_paths("'*.txt'")).once();
    site.sh("echo 1 >d.log; echo 1 >>c.txt").sh(&set_paths("'*'")).once();
    site.add("d.log", [1]).gets("c.txt", [1]);
}

#[test]
fn a_stop_in_the_middle_of_a_chunk_sends_nothing_twice() {
    let mut site = Site::with("rate-limit = 100\n[[files]]\npaths = ['a.log']", &[]);
    site.sh("seq 900 >a.log");
    for _ in 0..2 {
        site.sh("echo more >>a.log").start();
        eventually("records arrive", || site.agent.status()["records_acknowledged"] > 0);
        site.stop();
    }
    site.once().add("a.log", 1..=900).gets("a.log", ["more"; 2]);
}

#[test]
fn positions_of_the_first_release_are_taken_over() {
    let mut site = Site::new("*.log");
    site.sh("mkdir ../state; echo history >a.log.4; touch -d '2 days ago' a.log.4; echo 0 >a.log.3; touch -d yesterday a.log.3
             echo 1 | tee a.log >b.log");
    let files = [("a.log", "a.log.3"), ("a.log", "a.log"), ("b.log", "b.log")].map(|(path, name)| {
        let file = site.dir.path().join("log").join(name);
        let (meta, bytes) = (file.metadata().unwrap(), std::fs::read(file).unwrap());
        serde_json::json!({
            "path": path, "inode": { "dev": meta.dev(), "ino": meta.ino() }, "position": 2, "done": path != name,
            "mtime": meta.mtime() * 1_000_000_000 + meta.mtime_nsec(), "head": bytes, "mark": bytes,
        })
    });
    let saved =
        serde_json::json!({ "clean": true, "files": files, "journals": {}, "spool": { "file": 0, "at": 0 } });
    std::fs::write(site.dir.path().join("state/positions.json"), saved.to_string()).unwrap();
    site.sh(
        "echo 2 | tee -a a.log >>b.log; mv a.log a.log.2; gzip a.log.[234]; echo 3 >a.log.1; echo 4 >a.log",
    );
    site.once().once().add("a.log", 2..=4).gets("b.log", [2]);
}
