//! Subjects have the ACLs of their topics.

use loggos_harness::Server;
use loggos_harness::schemas::{Schemas, record};
use serde_json::Value::Null;
use serde_json::json;

use crate::support::scratch::Scratch;

/// Creates a user with these grants, and returns its client.
pub fn user(server: &Server, name: &str, grants: &str) -> Schemas {
    let scratch = Scratch::new();
    scratch.write("password", "a-long-enough-password");
    scratch.ok(&format!("user create {name} {grants} --password-file password {}", server.as_server()));
    Schemas::secured(server, &format!("{name}:a-long-enough-password@"))
}

#[test]
fn a_user_has_the_subjects_of_its_topics_and_what_these_refer_to() {
    let server = Server::secured(&[]);
    let admin = user(&server, "admin", "--admin");
    let (shop, reader) =
        (user(&server, "shop", "--produce orders"), user(&server, "reader", "--consume orders"));
    assert_eq!(Schemas::secured(&server, "").send("GET /subjects", Null).0, 401);
    assert_eq!(Schemas::secured(&server, "shop:wrong@").send("GET /subjects", Null).0, 401);
    assert_eq!(Schemas::of(&server).send("GET /subjects", Null).0, 403);
    shop.fails(404, "GET /associations/resources/-/orders", Null);

    let (key, secret) =
        (shop.register("orders-key", "\"string\""), admin.register("salaries-value", &record("Pay", ["a"])));
    assert_eq!(reader.register("orders-key", "\"string\""), key, "registering again needs only Describe");
    assert!(
        reader
            .fails(40301, "POST /subjects/orders-value/versions", json!({ "schema": "\"int\"" }))
            .contains("Write")
    );
    assert_eq!(reader.get("/subjects"), json!(["orders-key"]));
    assert_eq!(reader.get("/schemas").as_array().map(Vec::len), Some(1));
    assert!(!reader.fails(40301, &format!("GET /schemas/ids/{secret}"), Null).contains("salaries"));
    for line in [
        "GET /subjects/salaries-value/versions",
        "GET /subjects/salaries-value/versions/1",
        "GET /subjects/absent/versions/1",
        "GET /config/salaries-value",
        "DELETE /subjects/orders-key",
        "DELETE /config/orders-key",
        "DELETE /mode",
    ] {
        shop.fails(40301, line, Null);
    }
    shop.fails(40301, "PUT /config", json!({ "compatibility": "NONE" }));

    let referring = json!({
        "schema": r#"{"type":"array","items":"Pay"}"#,
        "references": [{ "name": "Pay", "subject": "salaries-value", "version": 1 }],
    });
    shop.fails(40301, "POST /subjects/orders-value/versions", referring.clone());
    admin.ok("POST /subjects/orders-value/versions", referring);
    admin.register("salaries-value", &record("Pay", ["a", "b"]));
    assert_eq!(reader.get("/subjects/salaries-value/versions/1")["id"], secret);
    reader.fails(40301, "GET /subjects/salaries-value/versions/2", Null);

    admin.ok("PUT /mode/orders-key?force=true", json!({ "mode": "IMPORT" }));
    shop.fails(40301, "POST /subjects/orders-key/versions", json!({ "schema": "\"long\"", "id": 900 }));
    server.audits(&["alter the schema mode of subject orders-key", "IMPORT", "admin"]);
    server.audits(&["register a schema in subject salaries-value: version 2"]);
    server.audits(&["shop", "salaries"]);
    Scratch::new().run(&format!("schema list {}", server.as_server()), 0, &["salaries-value  2"]);

    // The tools have the same rights, over Kafka's port.
    let (dir, orders) = (Scratch::new(), "orders --client-config tool.properties");
    dir.ok(&format!("user create tool --produce orders --consume orders {}", server.as_server()));
    dir.produce(&format!("{orders} --encode"), r#"[{"a":7}]"#);
    dir.run(&format!("consume {orders} -e --decode"), 0, &[r#"[{"a":7}]"#]);
    dir.run(&format!("load {orders} --to lake --decode"), 0, &["1 records in 1 files\n"]);

    // The user may join only the group of its own name.
    let mut denied = dir.start(&format!("load {orders} --to shared --group loaders"));
    assert_eq!(denied.wait(), Some(1));
    let log = denied.log();
    assert!(log.contains("GROUP_AUTHORIZATION_FAILED") && !log.contains("the consumer is closed"), "{log}");

    let closed = admin.register("salaries-value", &record("Pay", ["a", "b"]));
    dir.produce(orders, [0, 0, 0, 0, closed as u8, 2, 2]);
    for command in ["consume -e --decode", "load --to lake --decode", "produce --subject salaries-value"] {
        dir.run(&format!("{command} {orders}"), 1, &["Not authorized"]);
    }
}
