//! Who may read and write: by login and ACLs, by port, and by a page's origin.

use loggos_harness::{Server, eventually, free_address};
use serde_json::json;

use super::fixture::{Http, Site, column, ok};
use super::{consume, produce};

#[test]
fn a_secured_server_acts_as_its_user_also_in_a_stream() {
    let site = Site::secured(&[]);
    produce::situations(&site);
    consume::polls_that_alternate_between_servers_have_no_gap(&site, &site.http);
    ["public", "inbox", "hush"].iter().for_each(|topic| site.http.lines(topic, 0, topic));
    let alice = site.user("alice", "--consume public --group readers --produce inbox");
    let mut anonymous = alice.clone();
    anonymous.login = None;

    let post = |http: &Http, topic: &str| http.call("POST", &format!("/topics/{topic}/records"), &[], "x").0;
    assert_eq!([post(&alice, "inbox"), post(&anonymous, "inbox")], [200, 401]);
    assert_eq!(["public", "hush", "new"].map(|topic| post(&alice, topic)), [403; 3]);
    assert_eq!(post(&Http::at(site.server.addresses().http), "inbox"), 403, "without TLS");
    assert_eq!(alice.get("/topics"), json!(["inbox", "public"]));
    for path in ["hush/records", "inbox/records", "public/records?group=others"] {
        assert_eq!(alice.error(&format!("/topics/{path}")), 40301, "{path}");
    }
    let foreign_id = &site.http.get("/subjects/avro-value/versions/1")["id"];
    assert_eq!(alice.v2("avro", "inbox", &json!({ "value_schema_id": foreign_id, "records": [] })).0, 403);
    site.run("topic alter inbox --config confluent.value.schema.validation=true");
    eventually("the broker validates", || post(&alice, "inbox") == 422);
    let own = json!({ "value_schema": r#""boolean""#, "records": [{ "value": true }] });
    assert_eq!(alice.v2("avro", "inbox", &own).0, 200, "validation needs no right on `_schemas`");
    let foreign = [&[0][..], &(foreign_id.as_i64().unwrap() as i32).to_be_bytes()].concat();
    assert_eq!(alice.call("POST", "/topics/inbox/records", &[], foreign).0, 422);
    let commit = json!({ "cursor": alice.get("/topics/public/records")["cursor"] }).to_string();
    let committed = |group| alice.call("POST", &format!("/groups/{group}/offsets"), &[], &commit).0;
    assert_eq!([committed("readers"), committed("others")], [204, 403]);

    let bob = site.user("bob", "--consume public --group readers");
    let [of_alice, of_bob] = [&alice, &bob].map(|http| http.events("/topics/public/records", None).0);
    site.run("acl deny alice read topic public");
    site.run("user delete bob");
    eventually("the rights have ended", || {
        alice.error("/topics/public/records") == 40301 && bob.call("GET", "/topics", &[], "").0 == 401
    });
    site.http.lines("public", 0, "too late");
    let events: Vec<_> = of_alice.chain(of_bob).filter(|event| !event.data.is_null()).collect();
    assert!(events.iter().all(|event| event.name == "failure"), "{events:?}");
}

#[test]
fn the_http_port_is_no_more_open_than_its_console_and_other_sites_are_refused() {
    let api = free_address();
    let site = Site::open(&["--console", "read", "--api-listen", &api.to_string()]);
    let (port, api) = (&site.http, Http::at(api));
    api.lines("t", 0, "kept");
    assert_eq!(port.call("POST", "/topics/t/records", &[], "x").1["error_code"], 40302);
    let registered = api.register("t-value", "AVRO", r#""int""#);
    assert_eq!(port.register("t-value", "AVRO", r#""int""#), registered, "this changes nothing");
    for (method, path, body) in [
        ("POST", "/subjects/t-key/versions", r#"{"schema":"\"int\""}"#),
        ("PUT", "/config", r#"{"compatibility":"NONE"}"#),
        ("DELETE", "/subjects/t-value", ""),
    ] {
        assert_eq!(port.call(method, path, &[], body).1["error_code"], 40302, "{path}");
    }
    assert_eq!(port.get("/subjects"), json!(["t-value"]));

    // What a form, `fetch` with `no-cors` and an image send without a preflight, and a rebound name.
    let form = |origin| [("Origin", origin), ("Content-Type", "text/plain")];
    for origin in ["http://example.invalid", "null"] {
        assert_eq!(api.call("POST", "/topics/t/records", &form(origin), "x").0, 403);
    }
    let image = [("Sec-Fetch-Site", "cross-site"), ("Sec-Fetch-Dest", "image")];
    assert_eq!(api.call("GET", "/topics/t/records", &image, "").0, 403);
    assert_eq!(api.call("GET", "/topics/t/records", &[("Host", "example.invalid")], "").0, 421);
    assert_eq!(
        column(&ok(port.call("GET", "/topics/t/records", &[], ""))["records"], "value"),
        json!(["kept"])
    );
}

#[test]
fn an_open_http_port_needs_a_login_if_the_kafka_listeners_do() {
    let api = free_address();
    let listeners = "listeners=SASL_PLAINTEXT://127.0.0.1:0";
    let server = Server::start(&["--set", listeners, "--api-listen", &api.to_string()]);
    let port = Http::at(server.addresses().http);
    assert_eq!(port.call("GET", "/metrics", &[], "").0, 200);
    for http in [port, Http::at(api)] {
        for (method, path) in
            [("POST", "/topics/t/records"), ("GET", "/topics/t/records"), ("POST", "/groups/g/offsets")]
        {
            assert_eq!(http.call(method, path, &[], "").0, 401, "{path}");
        }
    }
}
