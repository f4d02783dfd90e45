//! Each kind of credential, through each port, and each way of ending it: access ends, also on open
//! connections.

use std::process::Command;
use std::time::Duration;

use loggos_client::Security;
use loggos_client::connection::Connection;
use loggos_client::lock::{LockError, LockOptions, LockService, Mode};
use loggos_harness::wire::name;
use loggos_harness::{DEADLINE, Server, eventually, have};
use loggos_protocol::kafka::messages::{MetadataRequest, metadata_request::MetadataRequestTopic};
use loggos_registry::{RegistrySecurity, Session, SessionOptions};
use loggos_trust::Trust;
use loggos_trust::client::Sasl;
use loggos_trust::stream::Stream;
use rustix::process::Signal;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::{Instant, timeout};

use super::fixture::{Fixture, run_in};
use super::token_endpoint::TokenEndpoint;
use crate::support::scratch::Scratch;

const TAIL: &str = "/api/topics/orders/records?format=tail";

#[derive(Clone, Copy, Debug)]
enum Credential {
    Password,
    /// Valid for this many seconds.
    Token(u64),
    Certificate,
    /// From an authority in the truststore.
    ForeignCertificate,
    RegistryPassword,
    RegistryCertificate,
    Server,
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    Renewal,
    Deletion,
    DenyingAcl,
    Expiry,
    AuthorityRemoved,
    RegistryDeletion,
    RegistryReplacement,
    /// The step that locks out a removed server.
    SecretReplaced,
    SecretRotated,
}

/// A server on which every user may read `orders`, so that nothing but the ending under test takes that away.
struct Site {
    fixture: Fixture,
    issuer: TokenEndpoint,
    runtime: Runtime,
}

/// What one credential has open.
struct Open {
    security: Security,
    kafka: Connection,
    tail: Stream,
}

impl Site {
    fn start(flags: &str) -> Self {
        let (dir, issuer) = (Scratch::new(), TokenEndpoint::start(600));
        add_authority(&dir, "first");
        let flags = format!(
            "{} --set sasl.oauthbearer.clock.skew.seconds=0 --set ssl.client.auth=requested \
             --set ssl.truststore.location={} --set ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/ {flags}",
            issuer.server_flags,
            dir.path("truststore.pem").display()
        );
        let fixture = Fixture::start(dir, &flags);
        fixture.dir.ok("acl allow * read topic orders");
        Self { fixture, issuer, runtime: Runtime::new().expect("a runtime") }
    }

    fn tls(&self, keystore: Option<&str>) -> Security {
        let ca = self.fixture.server.ca_file().display().to_string();
        let keystore =
            keystore.map(|user| self.fixture.dir.path(&format!("{user}.pem")).display().to_string());
        let mut settings = vec![("security.protocol", "SSL"), ("ssl.truststore.location", &ca)];
        settings.extend(keystore.as_deref().map(|path| ("ssl.keystore.location", path)));
        Security::from_properties(&settings).expect("valid settings")
    }

    /// Gives a new user a credential, and opens both ports with it.
    fn open(&self, credential: Credential, user: &str) -> Open {
        let Fixture { dir, server } = &self.fixture;
        let create = |flags| {
            dir.ok(&format!("user create {user} {flags} --output {user}.old"));
            self.fixture.security(&format!("{user}.old"))
        };
        let security = match credential {
            Credential::Password => create(""),
            Credential::Certificate => create("--certificate"),
            Credential::Token(_) => self.tls(None),
            Credential::ForeignCertificate => {
                add_authority(dir, user);
                server.signal(Signal::HUP);
                self.tls(Some(user))
            }
            Credential::Server => Security::tls(server.credentials().client_config()),
            Credential::RegistryPassword | Credential::RegistryCertificate => {
                unreachable!("not for these ports")
            }
        };
        let mut open = None;
        eventually("both ports accept the credential", || {
            let security = match credential {
                Credential::Token(seconds) => {
                    security.clone().with_sasl(Sasl::bearer(&self.issuer.token(user, seconds)))
                }
                _ => security.clone(),
            };
            let ports = self.kafka(&security).zip(self.http(&security, TAIL).ok());
            open = ports.map(|(kafka, tail)| Open { security, kafka, tail });
            open.is_some()
        });
        open.expect("accepted")
    }

    /// Gives a new user a credential and opens a session with it, if it is one for the coordinator's port.
    fn open_registry(&self, credential: Credential, user: &str) -> Option<(RegistrySecurity, Session)> {
        let Fixture { dir, server } = &self.fixture;
        let create = |flags| {
            dir.ok(&format!("registry user create {user} --path /locks {flags}"));
            RegistrySecurity::from_file(dir.path(&format!("{user}-registry/client.properties")))
                .expect("a valid setup")
        };
        let security = match credential {
            Credential::RegistryPassword => create(""),
            Credential::RegistryCertificate => create("--certificate"),
            Credential::Server => {
                let trust = Trust::fixed(loggos_trust::Mode::Required, server.credentials().secret().clone());
                RegistrySecurity::for_server(&trust, false).expect("a valid setup")
            }
            _ => return None,
        };
        let session = self.session(&security).expect("the coordinator's port accepts the credential");
        Some((security, session))
    }

    /// A new session on the coordinator's port, if it is served.
    fn session(&self, security: &RegistrySecurity) -> Option<Session> {
        let address = self.fixture.server.addresses().coordinator.expect("a valid setup").to_string();
        let options = SessionOptions::new(Duration::from_secs(4), security.clone());
        self.runtime
            .block_on(Session::connect_with(&address, options))
            .ok()
            .filter(|session| self.reads(session))
    }

    fn reads(&self, session: &Session) -> bool {
        self.runtime.block_on(session.get("/locks")).is_ok()
    }

    fn end(&self, ending: Ending, user: &str) {
        let Fixture { dir, server } = &self.fixture;
        match ending {
            Ending::Renewal => dir.ok(&format!("user renew {user}")),
            Ending::Deletion => dir.ok(&format!("user delete {user}")),
            Ending::DenyingAcl => dir.ok(&format!("acl deny {user} all topic orders")),
            Ending::Expiry => {}
            Ending::AuthorityRemoved => {
                shell(dir, &format!("rm {user}.ca; cat *.ca > new; mv new truststore.pem"));
                server.signal(Signal::HUP);
            }
            Ending::RegistryDeletion => dir.ok(&format!("registry user delete {user}")),
            Ending::RegistryReplacement => {
                shell(dir, &format!("mv {user}-registry {user}-registry.old"));
                dir.ok(&format!("registry user create {user} --path /locks --replace"));
            }
            Ending::SecretReplaced => dir.ok("secret replace --yes"),
            Ending::SecretRotated => {
                dir.ok("secret rotate");
                dir.ok("secret rotate --drop-old");
            }
        }
    }

    /// A new connection to the Kafka port, if it is served.
    fn kafka(&self, security: &Security) -> Option<Connection> {
        let (address, deadline) = (self.fixture.server.bootstrap(), Instant::now() + DEADLINE);
        let opened =
            self.runtime.block_on(Connection::open_with_security(&address, "test", security, deadline));
        opened.ok().filter(|connection| self.is_served(connection))
    }

    fn is_served(&self, connection: &Connection) -> bool {
        let topic = MetadataRequestTopic::default().with_name(Some(name("orders")));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        self.runtime
            .block_on(connection.call(&request, DEADLINE))
            .is_ok_and(|response| response.topics[0].error_code == 0)
    }

    /// A response of the HTTP port after its status of 200, or else the other status, if there was one.
    fn http(&self, security: &Security, path: &str) -> Result<Stream, Option<u16>> {
        let (address, settings) = (self.fixture.server.addresses().http.to_string(), security.settings());
        let request = async {
            let stream = settings.wrap(TcpStream::connect(&address).await.ok()?, &address).await.ok()?;
            let mut request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
            if let Some(sasl) = &settings.sasl {
                request += &format!("Authorization: {}\r\n", sasl.http_authorization().await.ok()?.expose());
            }
            stream.send(format!("{request}\r\n").as_bytes()).await.ok()?;
            let mut start = *b"HTTP/1.1 000";
            (&stream).read_exact(&mut start).await.ok()?;
            Some((String::from_utf8_lossy(&start[9..]).parse().ok()?, stream))
        };
        match self.runtime.block_on(request) {
            Some((200, stream)) => Ok(stream),
            other => Err(other.map(|(status, _)| status)),
        }
    }

    /// The rest of a response, which must end.
    fn rest(&self, mut response: &Stream) -> Vec<u8> {
        let mut rest = Vec::new();
        let ended = self.runtime.block_on(async { timeout(DEADLINE, response.read_to_end(&mut rest)).await });
        assert!(ended.is_ok(), "the response goes on");
        rest
    }
}

fn shell(dir: &Scratch, script: &str) {
    let (is_ok, output) = run_in(dir, Command::new("sh").args(["-ec", script]));
    assert!(is_ok, "{output}");
}

/// Adds the authority `USER.ca` to the truststore, and writes the user's key and certificate to `USER.pem`.
fn add_authority(dir: &Scratch, user: &str) {
    let new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    shell(
        dir,
        &format!(
            "{new} -subj /CN={user}-authority -keyout key -out {user}.ca
             {new} -subj /CN={user} -CA {user}.ca -CAkey key -addext basicConstraints=CA:FALSE -keyout - > {user}.pem
             cat *.ca > new; mv new truststore.pem"
        ),
    );
}

#[test]
fn a_registry_user_takes_locks_until_it_is_deleted() {
    let site = Fixture::start(Scratch::new(), "");
    let (address, runtime) =
        (site.server.addresses().coordinator.unwrap().to_string(), Runtime::new().unwrap());
    let connect = |user: &str, flags: &str| {
        site.dir.ok(&format!("registry user create {user} --path /locks {flags}"));
        let security =
            RegistrySecurity::from_file(site.dir.path(&format!("{user}-registry/client.properties")));
        runtime
            .block_on(LockService::with_security(&address, LockOptions::default(), security.unwrap()))
            .unwrap()
    };
    let acquire = |service: &LockService, path: &str, wait| {
        runtime.block_on(async { service.lock(path)?.acquire(Mode::Exclusive, b"", wait).await })
    };
    let rival = connect("rival", "");
    for (user, flags) in [("password", ""), ("certificate", "--certificate")] {
        let (service, path) = (connect(user, flags), format!("/locks/{user}"));
        let _held = acquire(&service, &path, DEADLINE).expect("free");
        assert!(matches!(acquire(&rival, &path, Duration::from_millis(300)), Err(LockError::Timeout)));
        assert!(matches!(acquire(&service, "/elsewhere", DEADLINE), Err(LockError::Registry(_))));
        site.dir.ok(&format!("registry user delete {user}"));
        eventually("the open session gets nothing", || {
            runtime.block_on(service.session().get("/locks")).is_err()
        });
    }
}

mod with_peers {
    use super::*;

    #[test]
    fn access_to_each_port_ends_with_the_credential() {
        use Credential::*;
        use Ending::*;
        if !have("openssl") {
            return;
        }
        let site = Site::start("");
        let bystanders = [site.open(Password, "ann"), site.open(ForeignCertificate, "bob")];
        let rows = [
            (Password, Renewal),
            (Password, Deletion),
            (Password, DenyingAcl),
            (Token(3), Expiry),
            (Token(600), DenyingAcl),
            (Certificate, Deletion),
            (Certificate, DenyingAcl),
            (ForeignCertificate, AuthorityRemoved),
            (ForeignCertificate, DenyingAcl),
            (RegistryPassword, RegistryDeletion),
            (RegistryPassword, RegistryReplacement),
            (RegistryCertificate, RegistryDeletion),
            (RegistryCertificate, RegistryReplacement),
            (Server, SecretReplaced),
            (Certificate, SecretRotated),
            (RegistryCertificate, SecretRotated),
            (Server, SecretRotated),
        ];
        for (number, (credential, ending)) in rows.into_iter().enumerate() {
            eprintln!("{credential:?}, {ending:?}");
            let user = format!("user{number}");
            let is_registry_user = matches!(credential, RegistryPassword | RegistryCertificate);
            let open = (!is_registry_user).then(|| site.open(credential, &user));
            let registry = site.open_registry(credential, &user);
            site.end(ending, &user);
            if let Some(Open { security, kafka, tail }) = open {
                eventually("the open Kafka connection gets nothing", || !site.is_served(&kafka));
                site.rest(&tail);
                eventually("no new Kafka connection gets anything", || site.kafka(&security).is_none());
                eventually("no new HTTP request gets anything", || site.http(&security, TAIL).is_err());
            }
            if let Some((security, session)) = registry {
                eventually("the open session gets nothing", || !site.reads(&session));
                eventually("no new session gets anything", || site.session(&security).is_none());
            }
            assert!(bystanders.iter().all(|open| site.is_served(&open.kafka)));
        }
        site.fixture.dir.produce("orders", "still open\n");
        for Open { tail, .. } in &bystanders {
            let mut received = Vec::new();
            eventually("a bystander's tail has the record", || {
                let read = site
                    .runtime
                    .block_on(async { timeout(DEADLINE, (&mut &*tail).read_buf(&mut received)).await });
                assert!(matches!(read, Ok(Ok(1..))), "a bystander's tail has ended");
                String::from_utf8_lossy(&received).contains("still open")
            });
        }
    }

    #[test]
    fn a_certificate_that_is_required_beside_a_password_must_stay_trusted() {
        if !have("openssl") {
            return;
        }
        let site = Site::start(
            "--set listeners=SASL_SSL://127.0.0.1:0 --set listener.name.sasl_ssl.ssl.client.auth=required",
        );
        add_authority(&site.fixture.dir, "ann");
        site.fixture.server.signal(Signal::HUP);
        let security = site.tls(Some("ann")).with_sasl(Sasl::bearer(&site.issuer.token("ann", 600)));
        eventually("the authority is trusted", || site.kafka(&security).is_some());
        let connection = site.kafka(&security).expect("accepted");
        site.end(Ending::AuthorityRemoved, "ann");
        eventually("the connection ends", || !site.is_served(&connection));
    }

    #[test]
    fn an_export_is_broken_off_and_no_user_takes_all_slots() {
        if !have("openssl") {
            return;
        }
        let site = Site::start("");
        // More than the sockets between server and client hold.
        site.fixture.dir.produce("orders", format!("{}\n", "x".repeat(1 << 16)).repeat(400));
        let export = "/api/topics/orders/records?format=jsonl";
        for (user, ending) in [("ann", Ending::Renewal), ("bob", Ending::DenyingAcl)] {
            let Open { security, kafka, .. } = site.open(Credential::Password, user);
            let response = site.http(&security, export).expect("an export");
            site.end(ending, user);
            eventually("the ending has arrived", || !site.is_served(&kafka));
            assert!(
                !site.rest(&response).ends_with(b"\r\n0\r\n\r\n"),
                "{ending:?}: the export was completed"
            );
        }
        let greedy = site.open(Credential::Password, "eve");
        let tails: Vec<_> = (0..8).map(|_| site.http(&greedy.security, TAIL)).collect();
        assert!(matches!(tails[7], Err(Some(429))));
        site.open(Credential::Password, "joe");
    }

    #[test]
    fn a_revocation_list_is_reloaded_and_ends_open_connections() {
        if !have("openssl") {
            return;
        }
        let lists = Scratch::new();
        add_authority(&lists, "other");
        let file = lists.path("lists.pem").display().to_string();
        let publish = |dir: &Scratch, user: &str, revocation: &str| {
            dir.write(
                "ca.cnf",
                "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=2\n",
            );
            let ca = format!("openssl ca -config ca.cnf -cert {user}.ca -keyfile key");
            shell(
                dir,
                &format!(
                    "touch index; {ca} {revocation}; {ca} -gencrl -out {file}.new; mv {file}.new {file}"
                ),
            );
        };
        publish(&lists, "other", "-updatedb");
        let site = Site::start(&format!("--set ssl.crl.location={file}"));
        let (Fixture { dir, server }, security) = (&site.fixture, site.tls(Some("first")));
        let bystander = site.open(Credential::Certificate, "ann");
        assert!(site.kafka(&security).is_none(), "its authority has no list");
        publish(dir, "first", "-updatedb");
        server.signal(Signal::HUP);
        eventually("the list is read", || site.kafka(&security).is_some());
        let open = site.kafka(&security).expect("it is not revoked");
        publish(dir, "first", "-revoke first.pem");
        server.signal(Signal::HUP);
        eventually("its connection ends", || !site.is_served(&open));
        assert!(site.kafka(&security).is_none() && site.is_served(&bystander.kafka));

        // Brokers take the settings of their own listener to connect to each other.
        let flags = format!(
            "--set listeners=PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0 --set inter.broker.listener.name=SSL \
             --set ssl.keystore.location={0}.pem --set ssl.truststore.location={0}.ca --set ssl.crl.location={file}",
            dir.path("first").display()
        );
        assert_eq!(Server::start(&flags.split(' ').collect::<Vec<_>>()).stop(), Some(0));
    }
}
