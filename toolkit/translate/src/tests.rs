//! Settings as people deploy them, and what they become.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use proptest::prelude::*;

use super::*;

const TOML_KEYS: [&str; 4] = ["data-dir", "listen", "log", "set"];
const SASL: &str = "listeners=IN://:9092\nlistener.security.protocol.map=IN:SASL_PLAINTEXT\n";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// Files by their paths. Each host name has the same address.
struct Files<'a>(&'a [(&'a str, &'a str)]);

impl Machine for Files<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let found = self.0.iter().find(|(name, _)| Path::new(name) == path);
        found.map(|(_, text)| text.as_bytes().to_vec()).ok_or(io::ErrorKind::NotFound.into())
    }

    fn resolve(&self, _: &str) -> Option<IpAddr> {
        Some([10, 0, 0, 7].into())
    }

    fn has_exposed_registry(&self, data_dir: Option<&Path>) -> bool {
        data_dir == Some(Path::new("/exposed"))
    }
}

/// `own` has a line for each variable, `--flag=value` and `set key=value`. The first file is `--config`.
fn translated(files: &[(&str, &str)], own: &str) -> Translation {
    let mut variables = BTreeMap::new();
    let mut given = Given::default();
    for (name, value) in own.lines().filter_map(|line| line.trim().split_once('=')) {
        match (name.strip_prefix("--"), name.strip_prefix("set ")) {
            (Some(flag), _) => {
                given.options.insert(OPTIONS.iter().find(|own| **own == flag).unwrap(), value.into())
            }
            (_, Some(key)) => given.configs.insert(key.into(), value.into()),
            _ => variables.insert(name.to_owned(), value.to_owned()),
        };
    }
    let file =
        files.first().and_then(|(name, text)| parse(name.as_ref(), text.as_bytes(), &TOML_KEYS).ok()?);
    let machine = &Files(files);
    translate(&Input {
        role: Role::Either,
        file: file.as_ref(),
        variables: &variables,
        given: &given,
        machine,
    })
}

/// The options and configs, sorted. There must be no error.
#[track_caller]
fn applied(files: &[(&str, &str)], own: &str) -> Vec<String> {
    let translation = translated(files, own);
    assert!(!translation.has_errors(), "{:#?}", translation.problems());
    let applied = translation.findings.into_iter().filter_map(|finding| match finding.outcome {
        Outcome::Option(flag, value) => Some(format!("--{flag} {value}")),
        Outcome::Config(key, value) => Some(format!("{key}={value}")),
        _ => None,
    });
    let mut applied: Vec<_> = applied.collect();
    applied.sort();
    applied
}

fn server(text: &str) -> [(&str, &str); 1] {
    [("server.properties", text)]
}

#[test]
fn toml_stays_toml_under_any_name() {
    let dialect = |name: &str, text: &str| {
        parse(name.as_ref(), text.as_bytes(), &TOML_KEYS).unwrap().map(|file| file.dialect)
    };
    for name in ["a.properties", "zoo.cfg", "a.conf"] {
        for text in
            ["", "Data_Dir = 'x'", "[set]\nnum.partitions = 3", "set.num.partitions = 3", "'listen' = 'x'"]
        {
            assert_eq!(dialect(name, text), None, "{name}: {text}");
        }
    }
    assert_eq!(dialect("a.conf", "lisen = 'x'\n[set]\nnum.partitions = 3"), None);
    assert_eq!(dialect("a.toml", "num.partitions=3"), None);
    assert_eq!(dialect("a.conf", "log.dirs=/x"), Some(Dialect::Kafka));
    assert_eq!(dialect("zookeeper.properties", "dataDir=/x"), Some(Dialect::ZooKeeper));
}

#[test]
fn a_plug_in_for_tiered_storage_needs_the_option() {
    let file = server("remote.log.storage.system.enable=true\nrsm.config.storage.aws.secret.access.key=s");
    assert!(matches!(&translated(&file, "").problems()[..], [problem] if problem.contains("--tier URL")));
    assert_eq!(translated(&file, "--tier=s3://b").problems(), [""; 0]);
}

#[test]
fn voters_become_servers_in_each_role() {
    let node = |roles: &str, id: u8, voters: &str| {
        let text = format!(
            "process.roles={roles}\nnode.id={id}\ncontroller.quorum.voters={voters}\ncontroller.listener.names=C\n\
             listeners=PLAINTEXT://:9092,C://me:9093"
        );
        applied(&server(&text), "").join(" ")
    };
    let three = "2@b:9093,1@a:9093,3@c:9093";
    let ports = "--peer-listen 10.0.0.7:9093";
    let (client, listeners) = ("--coordinator-listen 10.0.0.7:2181", "listeners=PLAINTEXT://:9092");
    let servers = "--servers a:9093,b:9093,c:9093";
    assert_eq!(
        node("broker,controller", 2, three),
        format!("--broker-id 2 {client} {ports} {servers} {listeners}")
    );
    assert_eq!(node("controller", 2, three), format!("{client} {ports} {servers}"));
    assert_eq!(
        node("broker", 4, three),
        format!("--broker-id 4 --coordinator b:2181,a:2181,c:2181 {listeners}")
    );
    assert_eq!(node("controller", 2, "1@a:9093,2@b:9093"), format!("{client} --join a:9093 {ports}"));
    assert_eq!(node("broker,controller", 1, "1@localhost:9093"), format!("--broker-id 1 {listeners}"));
}

#[test]
fn variables_override_the_file_and_ours_override_both() {
    let file =
        server("num.partitions=1\nlog.retention.hours=1\nmin.insync.replicas=1\nbroker.id=1\nlog.dirs=/a,/b");
    let own = "KAFKA_NUM_PARTITIONS=2\nKAFKA_CFG_NUM_PARTITIONS=3\nKAFKA_LOG_RETENTION_HOURS=\n\
               KAFKA_MIN_INSYNC_REPLICAS=2\nset min.insync.replicas=3\n--broker-id=9";
    assert_eq!(
        applied(&file, own),
        [
            "--data-dir /a",
            "--log-dirs /a/broker,/b/broker",
            "listeners=PLAINTEXT://:9092",
            "log.retention.hours=1",
            "num.partitions=3"
        ]
    );
    assert_eq!(applied(&[], "KAFKA_NUM_PARTITIONS=2\nCLUSTER_ID=c"), ["--cluster-id c", "num.partitions=2"]);
}

#[test]
fn listen_and_advertise_win_and_never_remove_a_login() {
    let two = "KAFKA_ADVERTISED_LISTENERS=IN://a:1,OUT://b:2\nKAFKA_INTER_BROKER_LISTENER_NAME=IN\n\
               KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT,OUT:PLAINTEXT\n--listen=0.0.0.0:2";
    assert!(applied(&[], two).contains(&"listeners=OUT://0.0.0.0:2,IN://:1".to_owned()));
    assert_eq!(applied(&[], &format!("{two}\n--advertise=c:3")), ["listeners=PLAINTEXT://0.0.0.0:2"]);
    let text = format!("{SASL}sasl.enabled.mechanisms=PLAIN");
    let expected = [
        "listener.security.protocol.map=IN:SASL_PLAINTEXT",
        "listeners=IN://127.0.0.1:5",
        "sasl.enabled.mechanisms=PLAIN",
    ];
    assert_eq!(applied(&server(&text), "--listen=127.0.0.1:5"), expected);
    assert!(translated(&server(&text), "--advertise=c:3").has_errors());
}

#[test]
fn old_keys_describe_a_listener() {
    let own = "KAFKA_ADVERTISED_HOST_NAME=h\nKAFKA_PORT=9093\nKAFKA_ADVERTISED_PORT=1";
    assert_eq!(applied(&[], own), ["advertised.listeners=PLAINTEXT://h:1", "listeners=PLAINTEXT://:9093"]);
}

#[test]
fn variables_of_kubernetes_and_of_clients_change_nothing() {
    let own = "KAFKA_PORT=tcp://10.0.0.1:9092\nKAFKA_PORT_9092_TCP=tcp://10.0.0.1:9092\nKAFKA_PORT_9092_TCP_PORT=9092\n\
               KAFKA_SERVICE_HOST=10.0.0.1\nKAFKA_SERVICE_PORT_TLS=9093\nKAFKA_AUTH_PORT=tcp://10.0.0.2:80\n\
               KAFKA_AUTH_PORT_80_TCP_ADDR=10.0.0.2\nZOO_PORT=tcp://10.0.0.3:2181\nCLUSTER_ID=east\nKAFKA_HEAP_OPTS=-Xmx1g\n\
               KAFKA_SASL_PASSWORD=x\nKAFKA_SECURITY_PROTOCOL=SASL_SSL\nKAFKA_SSL_KEY_LOCATION=/k";
    assert!(applied(&[], own).is_empty() && translated(&[], own).problems().is_empty());
}

#[test]
fn security_that_cannot_be_honoured_is_an_error() {
    let ldap = "listener.name.in.plain.sasl.jaas.config=com.example.LdapLoginModule required;";
    let kafkas = [
        "authorizer.class.name=com.example.Ranger",
        "autorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "Authorizer.Class.Name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "principal.builder.class=com.example.Builder",
        &format!("{SASL}sasl.kerberos.service.name=kafka"),
        &format!("{SASL}sasl.enabled.mechanisms=PLAIN,GSSAPI"),
        &format!(
            "{SASL}sasl.enabled.mechanisms=PLAIN\nsasl.server.callback.handler.class=com.example.Handler"
        ),
        "listeners=SSL://:1\nssl.engine.factory.class=com.example.Engine",
        "create.topic.policy.class.name=com.example.Policy",
        "delegation.token.secret.key=hunter2",
        "confluent.authorizer.access.rule.providers=CONFLUENT",
        "zookeeper.set.acl=true",
        "zookeeper.ssl.client.enable=true",
        "listeners=SSL://:1\nconfig.providers=file\nssl.key.password=${file:/a:b}",
        "controller.listener.names=C\nlistener.security.protocol.map=C:SSL",
        // Kafka's default mechanism is GSSAPI.
        SASL,
        &format!("{SASL}sasl.enabled.mechanisms=PLAIN\n{ldap}"),
    ];
    let zookeepers = [
        "secureClientPort=2281",
        "sslQuorum=true",
        "ssl.keyStore.password=hunter2",
        "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
        "requireClientAuthScheme=sasl",
        "enforce.auth.enabled=true",
        "quorum.auth.enableSasl=true",
        "client.portUnification=true",
    ];
    let files = kafkas
        .iter()
        .map(|text| ("server.properties", *text))
        .chain(zookeepers.map(|text| ("zoo.cfg", text)));
    for file in files {
        let translation = translated(&[file], "");
        assert!(translation.has_errors() && !translation.problems().concat().contains("hunter2"), "{file:?}");
    }
    let flags = "SERVER_JVMFLAGS=\"-Dzookeeper.sessionRequireClientSASLAuth=true\"";
    assert!(translated(&[("zoo.cfg", "tickTime=1"), ("java.env", flags)], "").has_errors());
    for own in ["ZOO_ENABLE_AUTH=yes", "ZOO_MY_ID=1\nJVMFLAGS=-Djava.security.auth.login.config=/j"] {
        assert!(translated(&[], own).has_errors(), "{own}");
    }
}

#[test]
fn all_problems_are_reported_and_an_unknown_key_is_a_warning() {
    let text =
        "num.partitions=many\nlog.retention.hour=1\nnode.id=x\nzookeeper.set.acl=false\nlisteners=IN://:1";
    let problems = translated(&server(text), "KAFKA_MAX_REQUEST_SIZE=1").problems();
    let levels: Vec<_> = problems.iter().filter_map(|problem| problem.split(' ').next()).collect();
    assert_eq!(levels, ["error", "warning", "error", "error", "warning"], "{problems:#?}");
    assert!(problems[1].contains("line 2") && problems[1].contains("did you mean log.retention.hours?"));
}

#[test]
fn only_the_users_that_kafka_knows_log_in() {
    let jaas = format!(
        "// KafkaServer {{ }};\nKafkaServer {{\n {PLAIN} password=\"x\" user_a=\"p;}}//\" /* user_b=\"x\" */;\n}};\n\
         Client {{ org.apache.zookeeper.server.auth.DigestLoginModule required; }};"
    );
    let text = format!(
        "{SASL}sasl.enabled.mechanisms=PLAIN\nsasl.jaas.config={PLAIN} user_c=\"x\";\nsuper.users=User:a;User:ANONYMOUS"
    );
    let files = [("server.properties", text.as_str()), ("/j", &jaas)];
    let found = applied(&files, "KAFKA_OPTS=-Xmx1g -Djava.security.auth.login.config=/j");
    let users = format!(
        "listener.name.in.plain.sasl.jaas.config={PLAIN} \"user_a\"=\"p;}}//\" \"fixed_users_only\"=\"true\";"
    );
    assert_eq!((found.len(), &found[0], found[4].as_str()), (5, &users, "super.users=User:a"));
    assert!(translated(&files, "KAFKA_OPTS=-Djava.security.auth.login.config=/absent").has_errors());
}

#[test]
fn stores_are_found_as_in_the_images_and_passwords_stay_literal_and_hidden() {
    let own = "KAFKA_LISTENERS=SSL://:1\nKAFKA_SSL_KEYSTORE_FILENAME=k.jks\nKAFKA_SSL_KEYSTORE_CREDENTIALS=pw\n\
               KAFKA_SSL_KEY_PASSWORD=@hunter2";
    let expected = [
        "listeners=SSL://:1",
        "ssl.client.auth=none",
        "ssl.key.password=@@hunter2",
        "ssl.keystore.location=/etc/kafka/secrets/k.jks",
        "ssl.keystore.password=@/etc/kafka/secrets/pw",
    ];
    assert_eq!(applied(&[], own), expected);
    assert!(translated(&[], own).findings.iter().all(|finding| !finding.to_string().contains("hunter2")));
}

#[test]
fn myid_or_a_variable_selects_the_servers_own_line() {
    let lines = "server.1=a:2888:3888;2181\nserver.2=b:2889:3889:participant;2182\nserver.3=c:2888:3888;2181";
    let text = format!("tickTime=2000\ndataDir=/d\nmaxClientCnxns=60\n{lines}\nserver.4=d:1:2:observer");
    let expected = [
        "--bulk-listen 10.0.0.7:3889",
        "--connections-per-address 60",
        "--coordinator-listen 0.0.0.0:2182",
        "--data-dir /d",
        "--peer-listen 10.0.0.7:2889",
        "--servers a:2888,b:2889,c:2888",
        "--session-max-ms 40000",
    ];
    assert_eq!(applied(&[("zoo.cfg", &text), ("/d/myid", "\u{feff}2\r\n")], ""), expected);
    assert!(applied(&[("zoo.cfg", &text), ("/d/myid", "4")], "").contains(&"--join a:2888".to_owned()));
    assert!(translated(&[("zoo.cfg", &text)], "").has_errors());
    let common = "ZOO_TICK_TIME=2000\nZOO_DATA_DIR=/d\nZOO_MAX_CLIENT_CNXNS=60";
    assert_eq!(
        applied(&[], &format!("{common}\nZOO_MY_ID=2\nZOO_SERVERS={}", lines.replace('\n', " "))),
        expected
    );
    let confluent = "ZOOKEEPER_SERVER_ID=2\nZOOKEEPER_CLIENT_PORT=2182\nZOOKEEPER_SERVERS=a:2888:3888;b:2889:3889;c:2888:3888";
    assert_eq!(applied(&[], &format!("{common}\n{confluent}")), expected);
}

#[test]
fn placeholders_are_resolved_first_and_matter_only_where_they_are_used() {
    let class = |name| {
        format!(
            "config.providers.{name}.class=org.apache.kafka.common.config.provider.{name}ConfigProvider\n"
        )
    };
    let text = ["File", "Directory", "EnvVar"].map(class).concat()
        + "config.providers=File,Directory,EnvVar\nnode.id=${File:/f:id}\nbroker.rack=${Directory:/d:rack}\n\
           log.dirs=${EnvVar:VOLUME}/${File:/f:id}\nlistener.name.controller.ssl.key.password=${vault:a}";
    let files = [("server.properties", text.as_str()), ("/f", "id=4"), ("/d/rack", "east\n")];
    assert_eq!(applied(&files, "VOLUME=/v")[..3], ["--broker-id 4", "--data-dir /v/4", "--rack east"]);
    let unset = translated(&files, "");
    assert!(unset.option("data-dir").is_none() && unset.problems().concat().contains("VOLUME is not set"));
    let with = |line: &str| format!("{}config.providers=EnvVar\n{line}", class("EnvVar"));
    let password = with("listeners=SSL://:1\nssl.key.password=${EnvVar:KAFKA_SECRET}");
    assert!(applied(&server(&password), "KAFKA_SECRET=s").contains(&"ssl.key.password=s".to_owned()));
    assert!(translated(&server(&with("listener.security.protocol.map=${EnvVar:MAP}")), "").has_errors());
}

#[test]
fn revocation_checks_of_the_jvm_need_lists() {
    let files =
        [("a.properties", "listeners=SSL://:1\nssl.client.auth=required"), ("/s", "ocsp.enable=true")];
    for variable in ["KAFKA_OPTS", "JDK_JAVA_OPTIONS"] {
        let own = format!("{variable}=-Dcom.sun.net.ssl.checkRevocation=true");
        assert!(translated(&files, &own).has_errors());
        assert!(!translated(&files, &format!("{own}\nset ssl.crl.location=/c")).has_errors());
    }
    assert!(translated(&files, "KAFKA_OPTS=-Djava.security.properties=/s").has_errors());
    let quoted = "-Dcom.sun.net.ssl.checkRevocation=\"true\"";
    for options in [quoted, "-Xmx1g @/options", "-XX:VMOptionsFile=/options"] {
        let own = format!("JDK_JAVA_OPTIONS={options}");
        assert!(translated(&[files[0], ("/options", quoted)], &own).has_errors(), "{options}");
    }
}

#[test]
fn what_kafka_ignores_or_would_hide_records_is_not_applied() {
    let text = "sasl.enabled.mechanisms=GSSAPI\nsasl.kerberos.service.name=k\nssl.enabled.mechanisms=PLAIN\n\
                log.flush.interval.ms=60000\nlog.flush.interval.messages=9\nzookeeper.connect=localhost:2181/kafka";
    assert_eq!(applied(&server(text), ""), ["listeners=PLAINTEXT://:9092"]);
    for shared in ["zookeeper.connect=zoo:2181", "zookeeper.connect=localhost:1,localhost:2"] {
        assert!(!translated(&server(shared), "KAFKA_CONTROLLER_QUORUM_VOTERS=1@a:1").has_errors());
        assert!(
            translated(&server(shared), "").has_errors()
                && !translated(&server(shared), "--servers=a,b,c").has_errors()
        );
    }
}

#[test]
fn voters_with_access_control_open_only_the_controllers_port() {
    let text = "node.id=1\ncontroller.quorum.voters=1@a:3,2@b:3,3@c:3\ncontroller.listener.names=C\n\
                listeners=SSL://:1,C://:3";
    let expected =
        ["--bulk-listen 0.0.0.0:3", "--coordinator-listen 127.0.0.1:2182", "--peer-listen 0.0.0.0:3"];
    assert_eq!(applied(&server(text), "")[1..4], expected);
    let upgraded = applied(&server(&format!("{text}\nlog.dirs=/exposed")), "");
    assert_eq!(upgraded[..2], ["--broker-id 1", "--coordinator-listen 0.0.0.0:2181"]);
}

#[test]
fn a_controller_with_an_authorizer_warns_of_its_open_registry() {
    let plain = "process.roles=controller\nnode.id=1\ncontroller.quorum.voters=1@a:3,2@b:3,3@c:3\n\
                 controller.listener.names=C\nlisteners=C://:3";
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let warns = |text: &str| translated(&server(text), "").problems().concat().contains("open to anybody");
    assert!(warns(&format!("{plain}\n{authorizer}")));
    assert!(!warns(plain));
}

#[test]
fn only_settings_of_kafka_cause_the_warning_about_its_acls() {
    let warns = |files: &[(&str, &str)], own: &str| {
        translated(files, &format!("--secure=true\n{own}")).problems().concat().contains("enforced no ACLs")
    };
    let own = "set listeners=SASL_SSL://:9092,SSL://:9093";
    assert!(!warns(&[], own));
    assert!(!warns(&[], &format!("{own}\nKAFKA_HEAP_OPTS=-Xmx1G")));

    assert!(warns(&server("log.dirs=/x"), own));
    assert!(warns(&server("listeners=SSL://:9093"), ""));
    assert!(warns(&[], "KAFKA_LISTENERS=SSL://:9093"));
}

#[test]
fn a_zookeeper_container_keeps_its_name_and_its_limit() {
    let own =
        "ZOO_MY_ID=1\nZOO_SERVERS=0.0.0.0:1:2,b:1:2,c:1:2\nHOSTNAME=a\nJVMFLAGS=-Djute.maxbuffer=0x400000";
    assert_eq!(
        applied(&[], own)[1..],
        ["--jute-maxbuffer 4194304", "--peer-listen 0.0.0.0:1", "--servers a:1,b:1,c:1"]
    );
}

#[test]
fn kafkas_own_defaults_are_accepted_and_only_restrictions_count_as_such() {
    for (key, value, restricts) in [
        ("ssl.trustmanager.algorithm", "PKIX", false),
        ("ssl.trustmanager.algorithm", "Spiffe", true),
        ("listener.name.ssl.ssl.secure.random.implementation", "SHA1PRNG", false),
        ("listener.name.ssl.oauthbearer.sasl.login.retry.backoff.ms", "1", false),
        ("listener.name.ssl.ssl.keystore.location", "/k", false),
        ("listener.name.ssl.max.connections", "1", false),
        ("listener.name.ssl.ssl.engine.factory.class", "com.example.Engine", true),
        ("delegation.token.max.lifetime.ms", "1", false),
        ("remote.log.manager.copier.thread.pool.size", "-1", false),
    ] {
        let is_refused = translated(&server(&format!("listeners=SSL://:1\n{key}={value}")), "").has_errors();
        assert_eq!((is_refused, is_restriction(key, value)), (restricts, restricts), "{key}");
    }
}

proptest! {
    #[test]
    fn no_key_is_dropped_in_silence(
        is_kafka in any::<bool>(),
        lines in proptest::collection::vec((0..12usize, "(IN://)?[a1@:,;/ü\"]{0,8}"), 1..8),
    ) {
        let (name, keys) = match is_kafka {
            true => ("a.properties", "node.id broker.id listeners advertised.listeners port process.roles log.dirs \
                controller.quorum.voters super.users sasl.jaas.config listener.security.protocol.map other"),
            false => ("zoo.cfg", "tickTime dataDir clientPort clientPortAddress server.1 server.2 server.3 \
                minSessionTimeout maxSessionTimeout dynamicConfigFile maxClientCnxns other"),
        };
        let keys: Vec<_> = keys.split(' ').collect();
        let text: String = lines.iter().map(|(key, value)| format!("{}={value}\n", keys[*key])).collect();
        let translation = translated(&[(name, &text)], "");
        for number in 1..=lines.len() {
            let is_named = |finding: &Finding| matches!(finding.origin, Origin::Line { line, .. } if line == number);
            prop_assert!(translation.findings.iter().any(is_named), "line {number} of {text}");
        }
    }
}

#[test]
fn a_file_of_jvm_options_that_is_no_text_stops_the_start() {
    let config = ("/conf/zoo.cfg", "dataDir=/d\nclientPort=2181");
    for (file, own) in [("/conf/java.env", ""), ("/options", "JVMFLAGS=@/options")] {
        let translation = translated(&[config, (file, "\n-\0D\0")], own);

        let problems = translation.problems().concat();
        assert!(translation.has_errors() && problems.contains("line 2 has a NUL"), "{problems}");
    }
}
