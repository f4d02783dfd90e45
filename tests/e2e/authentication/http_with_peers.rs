//! TLS and logins on the HTTP port.

use loggos_harness::wire::set_password;
use loggos_harness::{Server, have};

use super::fixture::*;

/// The status that curl gets for a path, which options may follow.
pub fn status(server: &Server, scheme: &str, request: &str) -> String {
    let curl = "curl -sS --noproxy '*' -m 60 --cacert ca.pem -o /dev/null -w '%{http_code}'";
    shell(server.data_dir(), &format!("{curl} {scheme}://{}{request}", server.addresses().http))
}

#[test]
fn a_secured_server_serves_only_probes_without_a_login() {
    if !have("curl") {
        return;
    }
    let server = Server::secured(&["--set", "super.users=User:ann"]);
    for user in ["ann", "bob"] {
        Secured::as_server(&server).call(&set_password(user, "se:cret")).expect("a response");
        let issued = server.credentials().authority().issue_client(user).expect("a certificate");
        std::fs::write(server.data_dir().join(user), [issued.chain_pem.as_str(), &issued.key_pem].concat())
            .unwrap();
    }
    for (scheme, request, expected) in [
        ("http", "/healthz", "200"),
        ("http", "/readyz", "200"),
        ("http", "/readyz/in-sync", "200"),
        ("http", "/metrics -u ann:se:cret", "403"),
        ("https", "/metrics", "401"),
        ("https", "/ui/", "401"),
        ("https", "/metrics -u ann:wrong", "401"),
        ("https", "/metrics -u bob:se:cret", "403"),
        ("https", "/metrics -u ann:se:cret", "200"),
        ("https", "/commands/status --cert ./ann", "200"),
        ("https", "/commands/transfer -d to=1 --cert ./bob", "403"),
    ] {
        assert_eq!(status(&server, scheme, request), expected, "{scheme} {request}");
    }
}

#[test]
fn the_console_requires_a_login_where_every_listener_does() {
    if !have("curl") {
        return;
    }
    let server = Server::start(&set(&["listeners=SASL_SSL://127.0.0.1:0"]));
    assert_eq!(["/ui/", "/metrics -u proxy:user"].map(|path| status(&server, "http", path)), ["401", "200"]);
}
