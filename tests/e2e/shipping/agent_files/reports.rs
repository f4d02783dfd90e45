//! Unread files are reported in the log, in `/status`, and by the exit code of `--once`.

use super::Site;

#[test]
fn unreadable_files_are_reported_once_and_read_when_permission_comes() {
    let unprivileged: &[&str] = if rustix::process::geteuid().is_root() {
        &["setpriv", "--bounding-set=-dac_override,-dac_read_search"]
    } else {
        &[]
    };
    let mut site = Site::with("[[files]]\npaths = ['**/*.log']", unprivileged);
    let (is_ok, log) = site.sh("mkdir d; echo 1 | tee a.log b.log >d/c.log; chmod 0 b.log d").try_once();
    assert!(!is_ok && log.matches("unreadable").count() == 2 && log.contains("b.log was not read"), "{log}");
    site.gets("a.log", [1]).start().lists(&["b.log unreadable", "d/ unreadable"]).until("files_failing", 2);
    site.sh("chmod 700 b.log d").add("b.log", [1]).gets("d/c.log", [1]).lists(&[]);
    site.sh("echo 2 >>a.log; mv a.log a.log.1; umask 777; echo 3 >a.log")
        .gets("a.log", [2])
        .lists(&["a.log unreadable"]);
    site.sh("chmod 600 a.log").gets("a.log", [3]).lists(&[]).ends();
}

#[test]
fn absent_files_and_pipes_fail_a_single_run() {
    let mut site = Site::with("[[files]]\npaths = ['*.log', 'typo', 'none/*']", &[]);
    let (is_ok, log) =
        site.sh(r"mkfifo pipe.log; ln -s nowhere link.log; echo 1 | tee $'\xe9.log' >a.log").try_once();
    assert!(!is_ok && log.contains("typo"), "{log}");
    site.start().lists(&[
        "link.log absent",
        "none/* absent",
        "pipe.log not-a-file",
        "typo absent",
        "\u{fffd}.log unreadable",
    ]);
    site.sh(r"rm pipe.log $'\xe9.log'; mkdir none; touch none/x typo nowhere")
        .lists(&[])
        .gets("a.log", [1])
        .ends();
}

#[test]
fn files_that_are_left_out_on_purpose_are_listed_and_fail_nothing() {
    let mut site =
        Site::with("[[files]]\npaths = ['*']\nexclude = ['*.tmp']\nignore-older-ms = 3600000", &[]);
    site.sh("echo 1 | tee a.tmp b >c; gzip b; touch -d yesterday c").once().start();
    site.lists(&["a.tmp excluded", "b.gz compressed", "c too-old"]);
    site.sh("echo 2 >>c; rm a.tmp b.gz").gets("c", [2]).lists(&[]).stop();
    site.sh("touch d; rm c").start().lists(&["c lost"]).until("files_lost", 1);
}

#[test]
fn a_wildcard_without_a_match_fails_only_without_its_directory_or_another_input() {
    let mut site = Site::with("[[files]]\npaths = ['*.log']\n[[files]]\npaths = ['shop/*.log']", &[]);
    assert!(!site.sh("mkdir shop").try_once().0);

    let (is_ok, log) = site.sh("echo 1 >a.log").try_once();
    assert!(is_ok && log.contains("no file matches"), "{log}");
    site.start().lists(&["shop/*.log absent"]).until("files_failing", 0);
    site.sh("rmdir shop").until("files_failing", 1);
}

#[test]
fn an_archive_from_since_the_last_run_is_read_by_the_input_of_its_plain_name() {
    let mut site = Site::with("[[files]]\npaths = ['*.log']\nexclude = ['audit*']\nmask = ['secret']", &[]);
    site.sh("echo old | gzip >day-0.log.gz; echo 1 >day-1.log").once();
    site.sh("echo secret | tee audit-2.log day-2.txt >day-2.log; gzip *-[12].*; echo 3 >day-3.log")
        .once()
        .once();
    site.add("day-1.log", [1]).add("day-2.log", ["******"]).gets("day-3.log", [3]);

    let (is_ok, log) = site.sh("rm *.gz").try_once();
    assert!(is_ok && !log.contains("WARN"), "{log}");
}

#[test]
fn an_archive_is_not_read_past_the_exclusion_or_the_input_of_its_log() {
    let config = "[[files]]\npaths = ['**/*.log']\nexclude = ['audit.log', 'pay.log']\n\
                  [[files]]\npaths = ['pay.log']\ndrop = ['.']";
    let mut site = Site::with(config, &[]);
    site.sh("mkdir 2027; echo 1 | tee audit.log >pay.log; touch a.log").once();
    site.sh(
        "for name in audit-2027-01-04 2027/pay-2027-01-04 day-1; do echo $name | gzip >$name.log.gz; done",
    );
    site.once().gets("day-1.log", ["day-1"]);
}

#[test]
fn a_run_with_an_empty_mount_point_hides_no_archive() {
    let mut site = Site::with("[[files]]\npaths = ['disk/*.log']\n[[files]]\npaths = ['a.log']", &[]);
    site.sh("mkdir disk; touch a.log disk/b.log").once();
    site.sh("sleep 0.05; echo 1 | gzip >disk/day-1.log.gz; mv disk ../unmounted; mkdir disk").once();
    site.sh("rmdir disk; mv ../unmounted disk").once().gets("disk/day-1.log", [1]);
}
