//! What callers and wide topics cost the broker, in connections, requests and bytes.

use loggos_harness::eventually;
use serde_json::{Value, json};

use super::fixture::{Http, Site, column};

/// Each new connection begins with this request.
const CONNECTIONS: &str = r#"loggos_requests_total{api="ApiVersions"}"#;
const FETCHES: &str = r#"loggos_requests_total{api="Fetch"}"#;
const FETCH_REQUEST_BYTES: &str = r#"loggos_request_bytes_total{api="Fetch"}"#;
const LOOKUPS: &str = r#"loggos_requests_total{api="ListOffsets"}"#;

/// By how much `work` raises each series.
fn growth<const N: usize>(http: &Http, series: [&str; N], work: impl FnOnce()) -> [u64; N] {
    let before = series.map(|series| http.metric(series));
    work();
    std::array::from_fn(|index| http.metric(series[index]) - before[index])
}

fn after(page: &Value, timeout_ms: u32) -> String {
    format!("/topics/wide/records?timeout={timeout_ms}&after={}", page["cursor"].as_str().expect("a cursor"))
}

#[test]
fn a_reader_that_has_caught_up_keeps_its_connections_and_its_session() {
    const PARTITIONS: u64 = 100;
    const RECORDS: u64 = 30;

    let site = Site::open(&[]);
    let http = &site.http;
    site.run(&format!("topic create wide --partitions {PARTITIONS}"));
    let connected = || http.metric("loggos_connections");

    let mut page = Value::Null;
    eventually("all partitions have leaders", || http.error("/topics/wide/records?timeout=0").is_null());
    let [lookups] = growth(http, [LOOKUPS], || page = http.get("/topics/wide/records?since=1h&timeout=0"));
    assert!(lookups < PARTITIONS / 4, "{lookups} ListOffsets requests");

    // The first wait connects.
    http.lines("wide", 0, "first");
    page = http.get(&after(&page, 50_000));
    let before_waits = connected();
    eventually("a poll has waited", || {
        page = http.get(&after(&page, 50));
        connected() > before_waits
    });

    let [connections] = growth(http, [CONNECTIONS], || {
        for number in 0..RECORDS {
            assert_eq!(http.get(&after(&page, 20))["records"], json!([]));
            std::thread::scope(|scope| {
                let path = after(&page, 50_000);
                let waiting = scope.spawn(move || http.get(&path));
                http.lines("wide", number as usize, &number.to_string());
                page = waiting.join().expect("a page");
            });
            assert_eq!(column(&page["records"], "value"), json!([number.to_string()]));
        }
    });
    // The shared connections are renewed once a minute.
    assert!(connections <= 5, "{connections} connections for {RECORDS} records");

    let (mut events, _) = http.events("/topics/wide/records", None);
    let mut deliver = |number: u64| {
        http.lines("wide", number as usize, &number.to_string());
        assert_eq!(column(&events.data().data, "value"), json!([number.to_string()]));
    };
    deliver(0);
    let [fetches, bytes] = growth(http, [FETCHES, FETCH_REQUEST_BYTES], || (0..RECORDS).for_each(deliver));
    assert!(fetches <= RECORDS * 3 / 2, "{fetches} Fetch requests for {RECORDS} events");
    // A request that names all partitions has over 30 bytes for each.
    assert!(bytes < RECORDS * PARTITIONS * 5, "{bytes} bytes of Fetch requests");
}

/// Other systems have only one loopback address.
#[cfg(target_os = "linux")]
mod on_linux {
    use std::io::{self, Write};
    use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};

    use socket2::{Domain, Socket, Type};

    use super::*;

    /// The same user at the address `127.0.1.MACHINE`, through a forwarder.
    fn from_machine(site: &Site, http: &Http, machine: u8) -> Http {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut forwarded = http.clone();
        let (scheme, _) = http.url.split_once("://").expect("a URL");
        forwarded.url = format!("{scheme}://{}", listener.local_addr().expect("an address"));

        let source = SocketAddr::from((Ipv4Addr::new(127, 0, 1, machine), 0));
        let server = site.server.addresses().http;
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
                socket.bind(&source.into()).expect("a loopback address");
                socket.connect(&server.into()).expect("the server listens");

                let upstream = TcpStream::from(socket);
                forward(&client, &upstream);
                forward(&upstream, &client);
            }
        });
        forwarded
    }

    fn forward(from: &TcpStream, to: &TcpStream) {
        let [mut from, mut to] = [from, to].map(|socket| socket.try_clone().expect("a descriptor"));
        std::thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Write);
        });
    }

    #[test]
    fn a_throttled_address_has_one_batch_in_flight_and_holds_up_no_other() {
        const THROTTLES: &str = r#"loggos_quota_throttles_total{quota="producer_byte_rate"}"#;
        const WRITTEN: &str = "loggos_http_produced_records_total";

        let site = Site::open(&[]);
        site.run("topic create uploads --partitions 1");
        site.run("topic create orders --partitions 1");
        site.run("quota set --client-id * --produce 1KB/s");
        let neighbour = from_machine(&site, &site.http, 1);

        // This earns the longest throttle time.
        let upload = "x".repeat(200_000);
        eventually("the quota applies", || {
            site.http.lines("uploads", 0, &upload);
            site.http.metric(THROTTLES) > 0
        });

        let [written] = growth(&site.http, [WRITTEN], || {
            let head = "POST /topics/uploads/records HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1";
            let _waiting = [(); 4].map(|()| {
                let mut socket = TcpStream::connect(site.server.addresses().http).expect("a connection");
                write!(socket, "{head}\r\n\r\nx").expect("it is sent");
                socket
            });
            (0..5).for_each(|_| neighbour.lines("orders", 0, "order"));
        });
        assert_eq!(written, 5);
    }

    #[test]
    fn a_users_machines_share_connections_but_neither_rights_nor_audit_entries() {
        let site = Site::secured(&[]);
        site.run("topic create clicks --partitions 1");
        let fleet = site.user("fleet", "--produce clicks --consume clicks --group readers");
        site.run("acl deny fleet all topic clicks --host 127.0.1.2");
        site.run("acl deny fleet write topic clicks --host 127.0.1.3");
        let machines = Vec::from_iter((1..=20).map(|machine| from_machine(&site, &fleet, machine)));
        let [first, blind, reader, others @ ..] = &machines[..] else { unreachable!() };

        let post = |http: &Http| http.call("POST", "/topics/clicks/records", &[], "x").0;
        eventually("the ACLs apply", || [first, blind, reader].map(post) == [200, 403, 403]);
        let [connections] = growth(&site.http, [CONNECTIONS], || {
            for other in others {
                assert_eq!([other, blind, reader].map(post), [200, 403, 403]);
                assert_eq!(
                    [other, blind, reader].map(|http| http.get("/topics") == json!([])),
                    [false, true, false]
                );
                let read = |http: &Http| http.call("GET", "/topics/clicks/records?timeout=0", &[], "").0;
                assert_eq!([other, blind, reader].map(read), [200, 403, 200]);
            }
        });
        // The shared connections are renewed once a minute.
        assert!(connections <= 5, "{connections} connections for {} machines", others.len());

        site.server.audits(&["denied", "User:fleet", "127.0.1.2"]);
        let entries = site.server.audits(&["denied", "User:fleet", "127.0.1.3"]);
        for denial in entries.lines().filter(|line| line.contains("denied") && line.contains("User:fleet")) {
            let host = &serde_json::from_str::<Value>(denial).expect("JSON")["host"];
            assert!(host == "127.0.1.2" || host == "127.0.1.3", "{denial}");
        }
    }
}
