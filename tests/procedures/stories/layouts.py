"""The layouts of docs/guides/procedures.md."""

from hosts import eventually
from reader import Reader

SERVE = "loggos serve --servers a:2888,b:2888,c:2888"


def three_servers(reader: Reader) -> None:
    reader.read("start.md#start-a-cluster", on="a,b,c")


def broker_alone(reader: Reader) -> None:
    three_servers(reader)
    reader.read("procedures.md#a-broker-without-a-coordination-server")
    assert "listens on the network" in reader.host("d").log.read_text()

    # Its data directory remembers that, and an operator's flag overrules it.
    reader.run("d", "kill $!; wait", "loggos serve --listen 127.0.0.1:9092 --coordinator a:2181")
    for host in reader.servers():
        eventually(f"doctor on {host.name} names the broker", lambda: names_loopback(host.run("loggos doctor 2>/dev/null")))

    reader.run("d", "kill $!; wait", "loggos serve --coordinator a:2181")
    reader.check()


def names_loopback(outcome: tuple[int, str]) -> bool:
    code, printed = outcome
    errors = [line for line in printed.splitlines() if line.startswith("error")]
    return code == 2 and len(errors) == 1 and "Broker 1004" in errors[0] and "advertises 127.0.0.1:9092" in errors[0]


def witness(reader: Reader) -> None:
    reader.hosts("a,b,c")
    reader.read("procedures.md#two-servers-and-a-witness")


def separate_coordinator(reader: Reader) -> None:
    # The client's topic is created on the first host.
    reader.hosts("d,e,f")
    reader.read("procedures.md#separate-machines-for-the-coordinator")


def servers_that_ran_alone(reader: Reader) -> None:
    reader.run("a,b,c", "loggos serve", "kill $!; wait", f"{SERVE} &")
    eventually("doctor names the other cluster", lambda: "other_ensemble" in reader.host("a").run("loggos doctor --json")[1])
    reader.read("procedures.md#servers-that-have-each-run-alone")
