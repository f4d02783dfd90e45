//! `loggos user`, and the identity that tools take.

use std::os::unix::fs::PermissionsExt;

use super::fixture::Fixture;
use crate::support::process::Server;
use crate::support::scratch::Scratch;

#[test]
fn a_user_is_created_renewed_and_deleted() {
    let site = Fixture::start(Scratch::new(), "");
    let dir = &site.dir;
    let summary =
        "User:shop may write topics orders*, read topic orders, use group shop\nwrote shop.properties";
    dir.run("user create shop --produce orders* --consume orders --for java,kcat,env", 0, &[summary]);
    for file in ["shop.properties", "shop.conf", "shop.env"] {
        assert_eq!(dir.path(file).metadata().expect(file).permissions().mode() & 0o777, 0o600);
        dir.produce(&format!("orders --client-config {file}"), file);
        site.run_as(file, "consume orders --group shop --from beginning --stop-at-end", 0, file);
    }
    site.run_as("shop.conf", "produce payments input", 1, "TOPIC_AUTHORIZATION_FAILED");
    site.run_as("shop.conf", "user create root --admin", 1, "CLUSTER_AUTHORIZATION_FAILED");
    dir.run("user describe User:shop", 0, &["SCRAM-SHA-512", "allow User:shop write topic orders*"]);

    dir.ok("user renew shop");
    site.run_as("shop.conf", "topic list", 1, "SASL_AUTHENTICATION_FAILED");
    site.run_as("shop.properties", "topic list", 0, "orders");
    dir.run("user delete shop", 0, &["deleted User:shop and 4 of its ACLs"]);
    site.run_as("shop.properties", "topic list", 1, "SASL_AUTHENTICATION_FAILED");
    dir.run("user delete shop", 1, &["there is no User:shop"]);
}

#[test]
fn a_refused_command_changes_nothing() {
    let site = Fixture::start(Scratch::new(), "").with_app();
    site.dir.run("user create app --admin", 1, &["User:app exists"]);
    site.dir.run("user create new --admin --output app.properties", 2, &["exists"]);
    site.dir.run("user renew app --output absent/file", 1, &["can't write"]);
    site.dir.run("user create new --produce a*b", 2, &["* may only come last"]);
    site.dir.run("user create *", 2, &["has no *"]);
    site.dir.run("user describe new", 1, &["there is no User:new"]);
    site.run_as("app.properties", "user list", 1, "CLUSTER_AUTHORIZATION_FAILED");
}

#[test]
fn deleting_a_user_revokes_its_certificate() {
    let site = Fixture::start(Scratch::new(), "");
    site.dir.ok("user create app --certificate --admin --output old");
    site.run_as("old", "user list", 0, "app");
    site.dir.ok("user delete app");
    site.dir.ok("user create app --certificate --admin --output new");
    site.run_as("new", "user list", 0, "app");
    site.run_as("old", "user list", 1, "");
}

#[test]
fn an_administrator_works_from_another_machine() {
    let (site, laptop) = (Fixture::start(Scratch::new(), "").with_app(), Scratch::new());
    site.dir.ok("user create me --admin");
    laptop.write("me.properties", site.read("me.properties"));
    laptop.write("password", "\u{feff}p\"a\\s;s,=$ü #\\\r\n");
    laptop.ok("user create zoë,a=b --admin --password-file password --for java,kcat,env --client-config me.properties");
    for extension in ["properties", "conf", "env"] {
        laptop.run(&format!("user list --client-config zoë_a_b.{extension}"), 0, &["zoë,a=b"]);
    }
    let status = format!("coordinator status --http {}", site.server.addresses().http);
    laptop.ok(&format!("{status} --client-config me.properties"));
    laptop.run(&status, 1, &["--client-config"]);
    site.run_as("app.conf", &status, 1, "refuses");
    site.dir.ok("coordinator status");
    laptop.run(&format!("topic list --bootstrap {}", site.server.bootstrap()), 1, &["--client-config"]);
}

#[test]
fn a_secret_that_was_only_found_does_not_keep_a_tool_from_other_clusters() {
    let (site, plain) = (Fixture::start(Scratch::new(), ""), Server::start(&[]));
    let kafka = format!("topic list --bootstrap {}", plain.bootstrap());
    for line in [kafka, format!("coordinator status --http {}", plain.addresses().http)] {
        site.dir.ok(&line);
        site.dir.run(&format!("{line} --data-dir loggos-data"), 1, &["TLS"]);
    }
}
