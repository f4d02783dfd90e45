//! `loggos doctor`, `health` and `generate`: the commands of an installation.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use loggos_harness::wire::Client;
use loggos_harness::{Server, binary, free_port, loggos, loggos_ok};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, Compression, RecordView};
use loggos_protocol::facts::Series;

use crate::support::doctor::{Doctor, Kind, failed_checks};
use crate::support::scratch::Scratch;

/// The exit code, and each check that failed.
fn doctor(server: &Server) -> (Option<i32>, Vec<String>) {
    failed_checks(server, "name")
}

#[test]
fn doctor_names_risky_topics_and_a_stopped_server() {
    let (mut first, _second) = Server::pair(&["--session-timeout-ms", "10000"]);
    // A broker's clock is unconfirmed for one round trip, up to a second after another has joined.
    loggos_harness::eventually("doctor finds nothing", || doctor(&first).1.is_empty());
    let (scratch, at) = (Scratch::new(), format!("--bootstrap {}", first.bootstrap()));
    scratch.ok(&format!("topic create risky --replication-factor 1 --config loggos.expose=appended {at}"));
    let risks = (Some(1), vec!["one_replica".to_owned(), "unflushed".to_owned()]);
    loggos_harness::eventually("doctor finds exactly the two risks", || doctor(&first) == risks);

    scratch.produce(&format!("risky {at}"), "confidential\n");
    scratch.run(
        &format!("doctor {at} --http {} --bundle bundle.json", first.addresses().http),
        1,
        &["risky"],
    );
    let bundle = std::fs::read_to_string(scratch.path("bundle.json")).expect("a bundle");
    assert!(
        bundle.contains("loggos_build_info")
            && bundle.contains("appended")
            && !bundle.contains("confidential")
    );

    // The remedies, as they are printed.
    for kind in [Kind::Unflushed, Kind::OneReplica] {
        Doctor::of(&first).finds(kind).run("loggos topic");
    }
    loggos_harness::eventually("both risks are gone", || doctor(&first).1.is_empty());
    first.kill();
    assert_eq!(doctor(&first), (Some(2), vec!["cluster".to_owned()]));
}

#[test]
fn health_and_systemd_report_what_a_server_is_waiting_for() {
    let scratch = Scratch::new();
    let systemd = UnixDatagram::bind(scratch.path("notify")).expect("a socket");
    systemd.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    let mut ensemble = Server::start(&[]);
    let coordinator = ensemble.addresses().coordinator.expect("a combined server").to_string();
    ensemble.kill();
    let http = format!("127.0.0.1:{}", free_port());
    let health = format!("health --timeout-ms 60000 --http {http}");
    scratch.run(&health, 1, &["does not answer"]);

    let serve = format!("serve --listen 127.0.0.1:0 --http-listen {http} --coordinator {coordinator}");
    let _broker = scratch.start_with_variable(&serve, "NOTIFY_SOCKET", "notify");
    let next_state = || {
        let mut state = [0; 256];
        let length = systemd.recv(&mut state).expect("a notification");
        String::from_utf8_lossy(&state[..length]).into_owned()
    };
    assert!(next_state().starts_with("STATUS="));
    scratch.run(&health, 1, &["not ready"]);
    scratch.ok(&format!("{health} --live"));
    ensemble.restart();
    while !next_state().starts_with("READY=1") {}
    scratch.run(&health, 0, &["ready"]);
}

#[test]
fn the_generated_config_holds_the_defaults() {
    let scratch = Scratch::new();
    let text = loggos_ok(&["generate", "config"]);
    let active =
        text.lines().map(|line| if line.starts_with("# ") { line } else { line.trim_start_matches('#') });
    scratch.write("loggos.toml", active.collect::<Vec<_>>().join("\n"));
    assert_eq!(
        loggos_ok(&["serve", "--dump-config", "--config", &scratch.path("loggos.toml").to_string_lossy()]),
        loggos_ok(&["serve", "--dump-config", "--set", "num.partitions=1"])
    );
    scratch.ok("generate man pages");
    assert!(
        std::fs::read_to_string(scratch.path("pages/loggos-topic-create.1"))
            .expect("a page")
            .contains("partitions")
    );
}

#[test]
fn bash_completes_commands_topics_and_groups() {
    let server = Server::start(&["--broker-id", "1"]);
    let mut client = Client::connect(&server);
    client.create("orders", &[1], &[]);
    loggos_ok(&[
        "group",
        "reset-offsets",
        "bill $HOME",
        "--topic",
        "orders",
        "--to-earliest",
        "--execute",
        "--bootstrap",
        &server.bootstrap(),
    ]);
    let script = r#"source <("$BINARY" generate completions bash); COMP_WORDS=($COMP_LINE); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        timeout() { "${@:2}"; }; loggos() { "$BINARY" "$@"; }
        _loggos_names loggos "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
    for (line, expected) in [
        ("loggos doc", "doctor"),
        ("loggos consume or", "orders"),
        ("loggos group reset-offsets g --topic or", "orders"),
        ("loggos group describe b", r"bill\ \$HOME"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", script])
            .env("BINARY", binary())
            .env("COMP_LINE", line)
            .env("LOGGOS_BOOTSTRAP", server.bootstrap());
        assert_eq!(String::from_utf8_lossy(&bash.output().expect("bash runs").stdout).trim(), expected);
    }
}

/// Keeps a server from adding samples of its own to a planted history.
const NO_SAMPLES: [&str; 2] = ["--set", "loggos.facts.interval.ms=2000000000"];

/// Gives a server an hour of history in which `topic` got so many bytes a second.
fn plant_traffic(server: &Server, topic: &str, rate: u64) {
    const STEP_MS: i64 = 300_000;
    const FILE_MS: i64 = 48 * 3_600_000;

    let now = loggos_registry::clock::now().raw();
    let mut lines = String::new();
    for step in (2..14).rev() {
        lines += &format!("\n{}", now - step * STEP_MS);
        for series in [Series::BytesIn(None), Series::BytesIn(Some(topic.into()))] {
            lines += &format!("\t{}={rate}", serde_json::json!(series));
        }
        lines += "\t.";
    }

    let directory = server.data_dir().join("history");
    std::fs::create_dir_all(&directory).expect("a directory");
    std::fs::write(directory.join(format!("coarse-{}.tsv", now / FILE_MS)), lines).expect("a file");
}

#[test]
fn doctor_announces_a_full_disk_unless_retention_holds_the_topic() {
    let server = Server::start(&NO_SAMPLES);
    let (scratch, at) = (Scratch::new(), format!("--bootstrap {}", server.bootstrap()));
    scratch.ok(&format!("topic create clicks {at}"));
    scratch.produce(&format!("clicks {at}"), "click\n");
    plant_traffic(&server, "clicks", 1_000_000_000_000);

    let says =
        || String::from_utf8(loggos(&["doctor", "--bootstrap", &server.bootstrap()]).stdout).expect("text");
    let before = says();
    assert!(before.contains("it will be full in") && before.contains("clicks by"), "{before}");
    assert!(!before.contains("lack replicas"), "a lone server misses no broker: {before}");

    scratch
        .ok(&format!("topic alter clicks --config retention.bytes=1000 --config segment.bytes=1048576 {at}"));
    loggos_harness::eventually("the topic levels off", || !says().contains("it will be full in"));
}

mod as_root {
    use loggos_harness::disk_image::Image;

    use super::*;

    /// The server has a disk of its own, since the warning of a nearly full disk takes the remark's place.
    #[test]
    fn a_disk_that_lasts_for_ten_more_days_gets_only_a_remark() {
        let Some(image) = Image::new(4096) else { return };
        let server = Server::start_in(&image.path().join("data"), &NO_SAMPLES);
        let (scratch, at) = (Scratch::new(), format!("--bootstrap {}", server.bootstrap()));
        scratch.ok(&format!("topic create views --config retention.ms=-1 {at}"));
        scratch.produce(&format!("views {at}"), "view\n");
        plant_traffic(&server, "views", image.free_bytes() / (10 * 86_400));

        let filling = Doctor::with(&["--bootstrap", &server.bootstrap()]).remarks(Kind::DiskFilling);
        assert!(filling.finding.contains("views by"), "{}", filling.finding);

        scratch
            .ok(&format!("topic alter views --config retention.ms=1h --config segment.bytes=1048576 {at}"));
        filling.goes();
    }
}

/// Runs `meanwhile` while the topic `clicks` gets text in `compression`, enough to be busy also in zstd.
fn with_traffic<T>(server: &Server, compression: Compression, meanwhile: impl FnOnce() -> T) -> T {
    let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
    for number in 0..5000_u64 {
        let user = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let value = format!(r#"{{"user":{user},"page":"/checkout","state":"paid"}}"#);
        let timestamp = loggos_registry::clock::now();
        builder.push(&RecordView { value: Some(value.as_bytes()), timestamp, ..RecordView::default() });
    }
    let batch = builder.build().to_bytes();

    let mut client = Client::connect(server);
    std::thread::scope(|scope| {
        // The producer ends when the sender is dropped, also by a panic.
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                client.produce("clicks", batch.clone());
            }
        });
        meanwhile()
    })
}

#[test]
fn doctor_advises_compression_for_a_busy_topic_and_still_passes() {
    let server = Server::start(&["--broker-id", "1", "--set", "loggos.facts.interval.ms=1000"]);
    Client::connect(&server).create("clicks", &[1], &[]);

    let found = with_traffic(&server, Compression::None, || {
        let found = Doctor::of(&server).finds(Kind::Uncompressed);
        let check = loggos_harness::until("the advice is in the JSON", || {
            let output = loggos(&["doctor", "--json", "--bootstrap", &server.bootstrap()]);
            let checks: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).expect("JSON");
            checks.into_iter().find(|check| check["name"] == Kind::Uncompressed.name())
        });
        assert_eq!(check["status"], "ok", "the worst status is the exit code");
        found
    });
    assert!(found.finding.contains("clicks ("), "{}", found.finding);
    assert!(found.remedy.contains("compression.type=zstd"), "{}", found.remedy);

    with_traffic(&server, Compression::Zstd, || found.goes());
}

#[test]
fn doctor_keeps_its_exit_code_when_stdout_is_closed() {
    let mut server = Server::start(&[]);
    server.kill();
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);

    let mut command = Command::new(binary());
    command.args(["doctor", "--bootstrap", &server.bootstrap()]).stdout(writer);
    assert_eq!(command.status().expect("it runs").code(), Some(2));
}

#[test]
fn doctor_and_the_console_show_each_directory() {
    let scratch = Scratch::new();
    let [first, second, journal] = ["a", "b", "journal"].map(|name| scratch.path(name).display().to_string());
    std::fs::create_dir(&journal).expect("a directory");
    let log_dirs = format!("{first},{second}");
    let server = Server::start(&["--broker-id", "1", "--log-dirs", &log_dirs, "--journal-dir", &journal]);

    let output = loggos(&["doctor", "--data-dir", &server.data_dir().to_string_lossy()]);
    let said = String::from_utf8_lossy(&output.stdout);
    for dir in [&first, &second, &journal] {
        assert!(said.contains(&format!("{dir} has ")), "{said}");
    }

    loggos_harness::eventually("the broker's page has its directories", || {
        let (_, page) = loggos_harness::http_get(server.addresses().http, "/ui/brokers/1");
        page.contains(&first) && page.contains(&second)
    });
}
