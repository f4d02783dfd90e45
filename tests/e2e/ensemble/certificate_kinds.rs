//! A certificate logs in on the port of its own kind of user only, whatever names the other kind has.

use std::time::Duration;

use loggos_harness::{Server, eventually, loggos};
use loggos_protocol::registry::policy_path;
use loggos_registry::{RegistrySecurity, Session, SessionOptions, clock};
use loggos_trust::{IssuedCertificate, Mode, RegistryUser, Trust};

use crate::support::scratch::Scratch;

/// A secured server, and a directory for its users' files.
struct Fixture {
    server: Server,
    scratch: Scratch,
}

impl Fixture {
    fn new() -> Self {
        Self { server: Server::secured(&[]), scratch: Scratch::new() }
    }

    fn admin(&self, command: &str) {
        self.scratch.ok(&format!("{command} {}", self.server.as_server()));
    }

    /// Writes the client configs `NAME.kafka` and `NAME.registry`.
    fn save(&self, name: &str, certificate: &IssuedCertificate) {
        let pem = self.scratch.path(&format!("{name}.pem"));
        std::fs::write(&pem, format!("{}{}", certificate.key_pem, certificate.chain_pem)).expect("writable");
        self.scratch.write(&format!("{name}.kafka"), self.server.certificate_login(&pem));
        let registry = format!(
            "zookeeper.client.secure=true\nzookeeper.ssl.trustStore.location={}\nzookeeper.ssl.keyStore.location={}\n",
            self.server.ca_file().display(),
            pem.display()
        );
        self.scratch.write(&format!("{name}.registry"), registry);
    }

    /// Whether the Kafka port and the coordinator's port admit a saved certificate.
    fn admit(&self, name: &str) -> [bool; 2] {
        let coordinator = self.server.addresses().coordinator.expect("a combined server").to_string();
        let succeeds = |command: &[&str], kind: &str| {
            let file = self.scratch.path(&format!("{name}.{kind}"));
            loggos(&[command, &["--client-config", file.to_str().expect("text")]].concat()).status.success()
        };
        [
            succeeds(&["topic", "list"], "kafka"),
            succeeds(&["registry", "ls", "/", "--coordinator", &coordinator], "registry"),
        ]
    }

    /// Creates a registry user and its certificate as the last release did.
    fn create_unmarked_registry_user(&self, name: &str) {
        let own = self.server.credentials();
        let user = RegistryUser {
            write: vec!["/".into()],
            not_before: clock::now().raw() / 1000,
            ..RegistryUser::default()
        };
        self.save(name, &own.authority().issue_unmarked_client(name).expect("a certificate"));
        let security =
            RegistrySecurity::for_server(&Trust::fixed(Mode::Required, own.secret().clone()), false)
                .expect("a server's identity");
        let (address, path) = (
            self.server.addresses().coordinator.expect("a combined server"),
            policy_path::registry_user(name).expect("a valid name"),
        );
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let options = SessionOptions::new(Duration::from_secs(30), security);
            let session = Session::connect_with(&address.to_string(), options).await.expect("a session");
            session.create_path(&path).await.expect("the node is created");
            session.set(&path, &user.seal(own.secret(), &path), None).await.expect("the node is written");
        });
        self.server.audits(&[&format!("create registry user {name}")]);
    }
}

#[test]
fn a_certificate_counts_only_for_its_own_kind_of_user() {
    let fixture = Fixture::new();
    fixture.admin("user create ops --admin");
    fixture.admin("registry user create ops --path / --certificate");
    let own = fixture.server.credentials();
    fixture.save("kafka", &own.authority().issue_client("ops").unwrap());
    fixture.save("registry", &own.authority().issue_registry_client("ops").unwrap());
    assert_eq!([fixture.admit("kafka"), fixture.admit("registry")], [[true, false], [false, true]]);
    fixture.server.logs(&["its certificate is that of registry user ops"]);
    fixture.server.audits(&["login_failed", "COORDINATOR", "certificate", "User:ops"]);

    fixture.admin("registry user create ops --path / --certificate --replace");
    assert_eq!(fixture.admit("registry"), [false, false], "a replaced certificate");
}

#[test]
fn an_unmarked_certificate_counts_where_only_one_kind_of_user_can_have_it() {
    let fixture = Fixture::new();
    for name in ["job", "ops"] {
        fixture.admin(&format!("user create {name} --admin"));
    }
    fixture.save("job", &fixture.server.credentials().authority().issue_unmarked_client("job").unwrap());
    for name in ["solr", "ops"] {
        fixture.create_unmarked_registry_user(name);
    }
    assert_eq!(
        ["job", "solr", "ops"].map(|name| fixture.admit(name)),
        [[true, false], [false, true], [false, false]]
    );

    fixture.admin("registry user create job --path / --certificate");
    assert_eq!(fixture.admit("job"), [true, false], "a later namesake changes nothing");
    fixture.admin("user delete job");
    eventually("it ends with its own user", || fixture.admit("job") == [false, false]);
    fixture.admin("registry user delete ops");
    fixture.server.audits(&["delete registry user ops"]);
    assert_eq!(fixture.admit("ops"), [false, false], "it doesn't pass to the Kafka user");
}
