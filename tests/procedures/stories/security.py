"""The procedures of docs/guides/securing-a-cluster.md and docs/guides/security.md."""

from hosts import Host, sh
from reader import Reader

from stories import layouts

NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"


def running_cluster(reader: Reader) -> None:
    layouts.three_servers(reader)
    reader.read("procedures.md#a-broker-without-a-coordination-server")

    restart = {"# The application restarts with shop.conf.": lambda: reader.restart_application(reader.host("a"), "shop.conf")}
    reader.read("securing-a-cluster.md#securing-a-running-cluster", events=restart)
    assert not reader.host("stranger").succeeds("loggos topic list --bootstrap d:9092")

    reader.read("securing-a-cluster.md#rotation", events=restart)
    reader.read("securing-a-cluster.md#locking-out-a-former-server", events=restart)
    reader.read("securing-a-cluster.md#after-a-leak", events=restart)


def own_secret(reader: Reader) -> None:
    reader.user_flags = ""
    reader.hosts("a,b,c,laptop")
    reader.read("securing-a-cluster.md#the-secret")
    reader.read("security.md#the-first-administrator")

    # A witness has a secret of its own, which reaches no broker.
    reader.host("w")
    reader.run("a", "loggos secret show --witness > witness.secret", "scp witness.secret w:")
    reader.run("w", "loggos coordinator --witness --secure --secret witness.secret --join a")
    reader.check()


def issue_certificate(reader: Reader, host: Host) -> None:
    """Gives a host `tls.key` and `tls.crt` for its name alone, and `company-ca.pem`."""
    authority = reader.network.root / "company-ca.pem"
    key = authority.with_suffix(".key")
    if not authority.exists():
        sh(f"{NEW_CERTIFICATE} -keyout {key} -out {authority} -subj /CN=company 2>/dev/null")

    names = f"-subj /CN={host.name} -addext subjectAltName=DNS:{host.name} -addext basicConstraints=CA:FALSE"
    host.must(f"{NEW_CERTIFICATE} -keyout tls.key -out tls.crt -CA {authority} -CAkey {key} {names} && cp {authority} .")


def own_certificates(reader: Reader) -> None:
    reader.user_flags = "--ca company-ca.pem"
    for host in reader.hosts("a,b,c,d,e"):
        issue_certificate(reader, host)
    reader.read("security.md#certificates-in-a-cluster")

    # A broker with --coordinator has the same default.
    certificate = "--set ssl.key.location=tls.key --set ssl.certificate.location=tls.crt"
    flags = f"--secure --secret cluster.secret --coordinator a:2181 {certificate}"
    reader.run("a", "scp cluster.secret e:")
    reader.run("e", f"loggos serve {flags}", "loggos balance --execute")
    reader.check()

    # An address that the certificate lacks is an error for a client that verifies names, and advice on a server.
    first, last = reader.hosts("a,e")
    reader.run("e", "kill $!; wait", f"loggos serve {flags} --advertise {last.ip}:9092")
    reader.run("a", "loggos user create me --admin --ca company-ca.pem")
    code, printed = first.run("loggos doctor --client-config me.properties")
    assert code == 2 and f"Broker 1005 advertises {last.ip}:9092" in printed, printed
    reader.check_doctor(first)
    assert "`--advertise e:9092`" in first.run("loggos doctor")[1]

    reader.run("e", "kill $!; wait", f"loggos serve {flags}")
    reader.check()
