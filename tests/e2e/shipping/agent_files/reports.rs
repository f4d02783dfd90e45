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
