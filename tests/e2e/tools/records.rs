//! The daily work with `consume`, `produce`, `reset-offsets` and `delete-records`.

use loggos_harness::{STEADY, Server, eventually, loggos_ok};
use loggos_runtime::options::now;

use crate::support::load::visible;
use crate::support::scratch::Scratch;

const HOUR: i64 = 3_600_000;

struct Site {
    server: Server,
    dir: Scratch,
    now: i64,
}

impl Site {
    /// A server with the topic `t`: a, c, d, e in partition 0 and b in partition 1, an hour apart.
    fn new() -> Self {
        let site = Self { server: Server::start(&STEADY), dir: Scratch::new(), now: now().raw() };
        site.out("topic create t -p 2");
        let line = |(hours, (value, partition)): (i64, (&str, i32))| {
            let timestamp = site.now - hours * HOUR;
            format!("{{\"value\":\"{value}\",\"partition\":{partition},\"timestamp\":{timestamp}}}\n")
        };
        let records = (1..6).rev().zip([("a", 0), ("b", 1), ("c", 0), ("d", 0), ("e", 0)]);
        site.produce("t --json --keep-partitions", records.map(line).collect::<String>(), &[]);
        site
    }

    fn line(&self, line: &str) -> String {
        format!("{line} --bootstrap-server {}", self.server.bootstrap())
    }

    #[track_caller]
    fn out(&self, line: &str) -> String {
        loggos_ok(&Vec::from_iter(self.line(line).split(' ')))
    }

    #[track_caller]
    fn run(&self, line: &str, code: i32, words: &[&str]) {
        self.dir.run(&self.line(line), code, words);
    }

    #[track_caller]
    fn produce(&self, arguments: &str, input: impl AsRef<[u8]>, words: &[&str]) {
        self.dir.write("input", input);
        self.run(&format!("produce {arguments} input"), 0, words);
    }

    /// The values that `consume` prints, sorted.
    #[track_caller]
    fn values(&self, arguments: &str) -> String {
        let mut values = Vec::from_iter(self.out(&format!("consume {arguments} -f %s")).chars());
        values.sort_unstable();
        values.into_iter().collect()
    }
}

#[test]
fn consume_reads_ranges_and_the_last_records() {
    let site = Site::new();
    assert_eq!(site.out("consume t --last 4 -f %s"), "bcde", "in the order of time");
    let (b, d) = (site.now - 4 * HOUR, site.now - 2 * HOUR);
    for (arguments, expected) in [
        ("t --stop-at-end", "abcde"),
        ("t -o -1 -e", "be"),
        ("t --from 2h30m -e", "de"),
        (&format!("t --from @{b} --until @{d}"), "bc"),
        (&format!("t -o s@{b} -o e@{d}"), "bc"),
        ("t --last 1 --until 150m", "c"),
        ("t -p 0 -o 1:3", "cd"),
        ("t --until 99", "abcde"),
        ("t --from 2 -e", "de"),
        ("t --from 3 -n 1", "e"),
    ] {
        assert_eq!(site.values(arguments), expected, "{arguments}");
    }
    site.run("consume t --from 9 -e", 1, &["out of range"]);
    site.run(&format!("consume t --from {b} -e"), 1, &["as an offset", "as a time"]);
    site.run(&format!("consume t --from @{}", b / 1000), 2, &["in seconds", "1970"]);
    site.run("consume t --from 1h --until 2h", 2, &["lies before"]);
}

#[test]
fn consume_reads_several_topics_and_says_which_are_absent() {
    let site = Site::new();
    site.produce("t2", "x\n", &["'t2' didn't exist"]);
    assert_eq!(site.values("t t2 -e"), "abcdex");
    assert_eq!(site.values("-r 2 -e"), "x");
    assert_eq!(site.values("--include t -e"), "abcde");
    assert_eq!(site.values("-r 2 -g g --from-beginning -e"), "x");
    site.run("consume -r ^u -e", 1, &["no topic matches"]);
    let follower = site.dir.start(&site.line("consume -r ^u -n 1 -f %t:%s"));
    let member = site.dir.start(&site.line("consume typo --group h"));
    eventually("both say so", || {
        follower.log().contains("waiting") && member.log().contains("'typo' doesn't exist")
    });
    site.produce("u", "new\n", &[]);
    follower.ends(0, &["u:new"]);
}

#[test]
fn consume_says_why_it_waits_and_goes_on_afterwards() {
    let mut site = Site::new();
    let consumer = site.dir.start(&site.line("consume t --from beginning -f [%s]"));
    eventually("it has read the topic", || consumer.log().contains("[e]"));

    site.server.kill();
    eventually("it warns", || consumer.log().contains("fetching records failed"));

    site.server.restart();
    site.produce("t", "later\n", &[]);
    eventually("it reads on", || consumer.log().contains("[later]"));
}

#[test]
fn produce_reads_what_consume_and_load_write() {
    let site = Site::new();
    site.produce(
        r"dead -K \t -Z -H h=1 -H h:2",
        b"k\t\xff\0\ngone\t\nplain\n",
        &["1 line without the separator"],
    );
    site.produce("dead --whole-file -k file", "two\r\nlines\n", &[]);
    site.produce("dead --json", r#"{"value":"","headers":[["h",null]]}"#, &[]);
    let all = |topic: &str| site.out(&format!(r"consume {topic} -e -Z -f %k|%s{{hex}}|%h|%T\n"));
    let before = all("dead");
    for expected in ["k|ff00|h=1,h=2|", "gone|NULL|", "file|74776f0d0a6c696e65730a||", "NULL||h=NULL|"] {
        assert!(before.contains(expected), "{before}");
    }
    site.produce("copy --json", site.out("consume dead -e --json"), &[]);
    assert_eq!(all("copy"), before);
    for (format, extension) in [("jsonl", "jsonl"), ("consume-json", "json")] {
        site.run(&format!("load dead --to {format} --format {format}"), 0, &[]);
        let file = &visible(&site.dir.path(format), extension)[0];
        site.run(&format!("produce -t {format} --json {}", file.display()), 0, &[]);
        assert_eq!(all(format), before);
    }
    site.produce("old --json", r#"{"value":"v","timestamp":1}"#, &["--new-timestamps"]);
    site.run("produce --json input", 2, &["is a file"]);
    site.dir.write("bad", "{\"value\":\"good\"}\n{\"id\":1}\n");
    site.run("produce copy --json bad", 1, &["1 of 2", "bad, line 2"]);

    site.out("topic create fenced -c loggos.append.offsets=given");
    site.dir.write("one", "waits\n");
    let waiting = site.dir.start(&site.line("produce fenced one"));
    eventually("it says why", || waiting.log().contains("a mirror's copy"));
    site.out("topic alter fenced -c loggos.append.offsets=assigned");
    waiting.ends(0, &[]);
}

#[test]
fn changes_say_what_they_skip_replay_and_delete() {
    let site = Site::new();
    let reset = |arguments: &str, code, words: &[&str]| {
        site.run(&format!("group reset-offsets g {arguments}"), code, words)
    };
    reset("-t t --to-latest --execute", 0, &[]);
    reset("-t t:0 --shift-by -2", 0, &["Replays", "2 records", "nothing was changed"]);
    reset(&format!("--to-time @{} --execute", site.now / 1000), 2, &["ambiguous"]);
    reset(&format!("--to-offset {} --execute", site.now), 2, &["ambiguous"]);
    reset("-p 1 --to beginning --execute", 0, &["Replays", "1 record"]);
    assert!(site.out("topic list --long").contains("1 (g)"));
    assert_eq!(
        site.out("group list -l").lines().nth(1).and_then(|row| row.split_whitespace().nth(4)),
        Some("1")
    );
    let member = site.dir.start(&site.line("consume t -g g -f [%s]"));
    eventually("it reads again", || member.log().contains("[b]"));
    reset("--to-earliest", 0, &["has members"]);

    site.run("topic alter t -c retention.ms=7 --dry-run", 0, &["5 records", "nothing was changed"]);
    site.run("topic alter t -c retention.ms=7x --dry-run", 1, &["retention.ms"]);
    assert!(!site.out("topic describe t").contains("retention.ms"));
    site.run("topic alter t -c retention.ms=2d", 0, &["2 days"]);
    assert!(site.out("topic describe t").contains("retention.ms=172800000"));
    site.run("topic delete-records t --before 150m", 0, &["3 records", "nothing was changed"]);
    site.run("topic delete-records t --before 3 --execute", 2, &["t-1 ends at offset 1"]);
    assert_eq!(site.values("t -e"), "abcde");
    site.run("topic delete-records t --before 150m --execute", 0, &["3 records"]);
    assert_eq!(site.out("consume t --last 9 -f %s"), "de");
}

#[test]
fn profiles_name_clusters() {
    let site = Site::new();
    std::fs::create_dir(site.dir.path("loggos")).expect("a directory");
    let home = site.dir.path("").display().to_string();
    let run = |line: &str, more: &[(&str, &str)], code, words: &[&str]| {
        site.dir
            .start_with_variables(line, &[&[("XDG_CONFIG_HOME", &*home)], more].concat())
            .ends(code, words);
    };
    let plain = format!("bootstrap.servers={}\n", site.server.bootstrap());
    site.dir.write("loggos/default.properties", &plain);
    site.dir.write("loggos/prod.properties", &plain);
    run("consume t --last 1 -f [%s]", &[], 0, &["[e]"]);
    // The default is of another cluster now, and its TLS would fail here.
    let elsewhere = Server::start(&STEADY);
    let secured = format!("bootstrap.servers={}\nsecurity.protocol=SSL\n", elsewhere.bootstrap());
    site.dir.write("loggos/default.properties", secured);
    run(&site.line("topic describe t"), &[], 0, &[]);
    run("topic describe t", &[("LOGGOS_PROFILE", "prod")], 0, &[]);
    run("topic describe t --profile prod", &[("LOGGOS_BOOTSTRAP", &elsewhere.bootstrap())], 0, &[]);
    run("topic list --profile prdo", &[], 2, &["there are default, prod"]);

    // A default without an address is not for any cluster that an option or a variable names.
    site.dir.write("loggos/default.properties", "security.protocol=SSL\n");
    run(&site.line("topic describe t"), &[], 0, &[]);
    run(&site.line("load t --to lake"), &[], 0, &[]);
    run("topic describe t", &[("LOGGOS_BOOTSTRAP", &site.server.bootstrap())], 0, &[]);
}
