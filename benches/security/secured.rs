//! A broker with ACLs and three listeners: a plain one, and SASL_SSL with a P-256 and with an RSA-2048 key.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::kernel;
use loggos_client::{Admin, Cluster, ClusterConfig, Sasl, Security};
use loggos_harness::{free_address, root};
use loggos_protocol::acl::{Acl, Operation, ResourcePattern, ResourceType};
use tempfile::TempDir;

pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub const USER: &str = "bench";
pub const PASSWORD: &str = "bench-password";
pub const TIMEOUT: Duration = Duration::from_secs(90);

pub struct Secured {
    /// Its `bootstrap` is the plain listener.
    pub broker: Broker,
    pub p256: String,
    pub rsa: String,
    /// Users that have not logged in yet.
    pub fresh_users: Vec<String>,
    is_java: bool,
    tls: rustls::ClientConfig,
    _stores: TempDir,
}

/// The seconds that some work took.
pub struct Cost {
    pub elapsed: f64,
    pub broker_cpu: f64,
}

impl Secured {
    pub async fn start(kind: &Kind, peers: &Path, fresh_users: usize) -> Outcome<Self> {
        let stores = TempDir::new()?;
        let script = root().join("tests/interop/security/stores");
        output(Command::new(script).current_dir(&stores))?;
        let fresh_users: Vec<String> = (0..fresh_users).map(|number| format!("u{number}")).collect();
        let users: Vec<&str> = [USER].into_iter().chain(fresh_users.iter().map(String::as_str)).collect();
        let is_java = kind.is_kafka();
        let settings =
            settings(stores.path()) + &if is_java { kafka_settings(&users) } else { String::new() };
        let settings: Vec<_> = settings.lines().filter_map(|line| line.split_once('=')).collect();
        let (p256, rsa) = (free_address().to_string(), free_address().to_string());
        let listeners = format!(",P256://{p256},RSA://{rsa}");
        let broker = Broker::start_with(
            kind,
            peers,
            Extra { settings: &settings, listeners: &listeners, ..Extra::default() },
        )?;
        create_users(&broker, if is_java { &users[..1] } else { &users }).await?;

        let authority = stores.path().join("ca.crt").display().to_string();
        let security =
            Security::from_properties(&[("security.protocol", "SSL"), ("ssl.ca.location", &authority)])?;
        let tls = security.settings().tls.as_deref().cloned().ok_or("no TLS")?;
        Ok(Self { broker, p256, rsa, fresh_users, is_java, tls, _stores: stores })
    }

    /// TLS that resumes its own earlier sessions, or never does.
    pub fn tls(&self, resumes: bool) -> Security {
        use rustls::client::Resumption;
        let mut config = self.tls.clone();
        config.resumption = if resumes { Resumption::default() } else { Resumption::disabled() };
        Security::tls(config.into())
    }

    pub fn scram(&self) -> Security {
        self.tls(false).with_sasl(Sasl::scram_sha_512(USER, PASSWORD))
    }

    pub fn plain(&self, user: &str) -> Security {
        self.tls(false).with_sasl(Sasl::plain(user, PASSWORD))
    }

    pub async fn cost(&self, work: impl Future<Output = Outcome<()>>) -> Outcome<Cost> {
        let (began, cpu) = (Instant::now(), kernel::cpu_time(self.broker.pid()));
        work.await?;
        let broker_cpu = kernel::cpu_time(self.broker.pid()).saturating_sub(cpu).as_secs_f64();
        Ok(Cost { elapsed: began.elapsed().as_secs_f64(), broker_cpu })
    }

    /// Resident memory; for a JVM, whose heap has a fixed size, the live objects in it.
    pub fn memory_kib(&self) -> Outcome<f64> {
        if !self.is_java {
            return Ok(kernel::memory_mib(self.broker.pid()).0 * 1024.0);
        }
        let histogram =
            output(Command::new("jcmd").args([&self.broker.pid().to_string(), "GC.class_histogram"]))?;
        Ok(histogram.split_whitespace().last().unwrap_or_default().parse::<f64>()? / 1024.0)
    }
}

fn output(command: &mut Command) -> Outcome<String> {
    let output = command.output()?;
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?),
        false => Err(String::from_utf8_lossy(&output.stderr).into()),
    }
}

fn settings(stores: &Path) -> String {
    format!(
        "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,P256:SASL_SSL,RSA:SASL_SSL\n\
         listener.name.p256.ssl.keystore.location={0}/app.p12\n\
         listener.name.rsa.ssl.keystore.location={0}/rsa.p12\n\
         ssl.keystore.password=store-pw\nssl.keystore.type=PKCS12\nssl.client.auth=none\n\
         sasl.enabled.mechanisms=SCRAM-SHA-512,PLAIN\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         allow.everyone.if.no.acl.found=true\n",
        stores.display()
    )
}

/// Kafka checks PLAIN against passwords in its config, and by default queues only 50 new connections.
fn kafka_settings(users: &[&str]) -> String {
    let passwords: String = users.iter().map(|user| format!(" user_{user}=\"{PASSWORD}\"")).collect();
    let package = "org.apache.kafka.common.security";
    let logins = ["p256", "rsa"].map(|listener| {
        format!(
            "listener.name.{listener}.plain.sasl.jaas.config={package}.plain.PlainLoginModule required{passwords};\n\
             listener.name.{listener}.scram-sha-512.sasl.jaas.config={package}.scram.ScramLoginModule required;\n"
        )
    });
    logins.concat() + "socket.listen.backlog.size=4096\n"
}

async fn create_users(broker: &Broker, users: &[&str]) -> Outcome<()> {
    let admin = Admin::new(Cluster::new(ClusterConfig {
        connect_timeout: TIMEOUT,
        ..ClusterConfig::new(&broker.bootstrap)
    }));
    for user in users {
        admin.set_password(user, PASSWORD).await?;
    }
    let topics = ResourcePattern::parse(ResourceType::Topic, "bench*");
    let allow = |user| Acl::allow(&format!("User:{user}"), Operation::All, topics.clone());
    Ok(admin.create_acls(&[USER, "ANONYMOUS"].map(allow)).await?)
}
