//! `loggos schema`.

use loggos_harness::schemas::{Schemas, record};
use loggos_harness::{STEADY, Server};
use serde_json::Value::Null;
use serde_json::json;

use crate::support::scratch::Scratch;

#[test]
fn schemas_are_registered_checked_printed_deleted_and_imported() {
    let (old, new, scratch) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let run = |server: &Server, line: &str, code, words: &[&str]| {
        scratch.run(&format!("schema {line} --http {}", server.addresses().http), code, words);
    };
    let utf16 = format!("\u{feff}{}\r\n", record("Order", ["a"]))
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect::<Vec<_>>();
    scratch.write("order.avsc", utf16);
    scratch.write("second.avsc", record("Order", ["a", "b"]));
    scratch.write("other.json", "\"int\"");
    scratch.write("item.proto", "syntax = \"proto3\";\nmessage Item { int32 n = 1; }\n");
    scratch.write(
        "cart.proto",
        "syntax = \"proto3\";\nimport \"item.proto\";\nmessage Cart { Item item = 1; }\n",
    );
    run(&old, "register orders-value order.avsc", 0, &["schema 1 is version 1 of orders-value"]);
    scratch.write("latin1.proto", b"syntax = \"proto3\";\n// Gr\xf6\xdfe\nmessage Item {}\n");
    run(&old, "register item latin1.proto", 2, &["latin1.proto", "line 2 is not valid UTF-8"]);
    run(&old, "check orders-value second.avsc", 0, &["is compatible"]);
    run(&old, "check orders-value other.json", 2, &["--type"]);
    run(&old, "check orders-value other.json --type avro", 1, &["incompatible", "TYPE_MISMATCH"]);
    run(&old, "register orders-value other.json --type avro", 1, &["40901"]);
    run(&old, "register orders-value second.avsc --json", 0, &["\"id\": 2"]);
    run(&old, "register item item.proto", 0, &[]);
    run(&old, "register :.eu:carts cart.proto --reference item.proto=:.:item", 0, &["schema 1 "]);
    run(&old, "register carts cart.proto --reference item.proto=item@1", 0, &["schema 4 "]);
    run(&old, "get --id 3", 0, &["message Item"]);
    run(&old, "get orders-value --version 9", 1, &["40402"]);
    run(&old, "delete orders-value --version 1", 0, &["soft-deleted version 1"]);
    run(&old, "list", 0, &["orders-value  2        2   AVRO", "PROTOBUF"]);
    run(&old, "list orders-value --deleted", 0, &["true", "false"]);

    let (source, target) = (Schemas::of(&old), Schemas::of(&new));
    source.ok("PUT /config/carts", json!({ "compatibility": "FULL" }));
    source.ok("PUT /config/:.eu:", json!({ "compatibility": "FULL_TRANSITIVE" }));
    let import = format!("import {}", source.url);
    for _ in 0..2 {
        run(&new, &import, 0, &["imported 5 versions in 4 subjects"]);
        for path in ["/schemas?deleted=true", "/config/carts", "/config/:.eu:", "/mode"] {
            assert_eq!(target.get(path), source.get(path), "{path}");
        }
    }
    target.ok("PUT /config/item", json!({ "compatibility": "NONE" }));
    run(&new, &import, 1, &["the compatibility level of item"]);
    assert_eq!((target.register("mine", "\"long\""), source.register("theirs", "\"float\"")), (5, 5));
    run(&new, &import, 1, &["mine", "--force"]);
    run(&new, &format!("{import} --force"), 1, &["theirs version 1", "id 5"]);
    target.fails(40401, "GET /subjects/theirs/versions", Null);
    assert_eq!(target.get("/mode")["mode"], "READWRITE");
}
