"""The life of a cluster in docs/guides/procedures.md."""

import os
import shutil
from collections.abc import Callable

from confluent_kafka import Producer
from hosts import Host, eventually
from reader import IN_SYNC, Reader
from traffic import LockUsers


def from_one_server(reader: Reader) -> None:
    grow(reader)
    reader.lock_users = LockUsers(reader.network, {})
    care_for(reader, Host.wipe)


def grow(reader: Reader) -> None:
    reader.has_ordered_ids = True
    reader.read("procedures.md#grow-from-one-server-to-three")


def after_an_upgrade(reader: Reader) -> None:
    """The last release grows the cluster, which then upgrades."""
    reader.has_ordered_ids = True
    reader.network.install(os.environ["LOGGOS_RELEASED_BINARY"])
    ports = "--peer-listen 0.0.0.0:2888 --listen 0.0.0.0:9092 --coordinator-listen 0.0.0.0:2181"
    flags = {"a": ports, "b": "--join a", "c": "--join a"}
    for name in flags:
        reader.run(name, f"loggos serve {flags[name]} &", IN_SYNC)

    reader.run("a", "loggos topic create orders --partitions 3")
    reader.start_application(reader.host("a"))
    reader.lock_users = LockUsers(reader.network, {})

    reader.network.install(reader.binary)
    reader.run("a", "loggos broker drain 1001")
    # The second start of b is a step of docs/upgrading/older-releases.md.
    for name in "abcb":
        reader.run(name, "kill $!; wait", f"loggos serve {flags[name]} &", IN_SYNC)
        reader.application.await_progress()
        reader.lock_users.await_progress()

    assert "The mode is balance" in reader.host("a").must("loggos balance status")
    care_for(reader, Host.wipe)


def care_for(reader: Reader, wipe: Callable[[Host], object]) -> None:
    """Takes the servers a, b and c through the page. `wipe` makes a machine a new one."""
    lock_users = reader.lock_users
    assert lock_users
    lock_users.await_progress()
    excused: list[str] = []

    def lose_majority() -> None:
        # The survivor may miss what is written from now on, as the guide says.
        known = len(lock_users.nodes)
        destroy(reader, "b,e", wipe)
        excused.extend(lock_users.nodes[known:])

    reader.read("procedures.md#add-a-broker")
    reader.read("procedures.md#rolling-restart")
    replace = {"# a is destroyed, and a new machine gets its name.": lambda: destroy(reader, "a", wipe)}
    reader.read("procedures.md#replace-a-server", events=replace)
    rename = {"# c is renamed to e, and gets another IP address.": lambda: reader.host("c").move("e")}
    reader.read("procedures.md#change-an-address", events=rename)

    # The guide frees only what the cluster has written, and not the file that has filled the disk.
    reader.intended_findings = ["disk_space", "disk_full", "disk_filling"]
    reader.read("procedures.md#free-a-full-disk", events={"# The disk of b is full.": lambda: fill_disk(reader)})
    (reader.host("b").disk / "filler").unlink()
    reader.intended_findings = []

    reader.read("procedures.md#decommission-a-server")
    disaster = {"# b and e are destroyed, and new machines get their names.": lose_majority}
    reader.read("procedures.md#recover-from-a-lost-quorum", events=disaster)
    lock_users.check(reader.host("a"), excused)


def destroy(reader: Reader, names: str, wipe: Callable[[Host], object]) -> None:
    for server in reader.servers():
        server.must(IN_SYNC)

    hosts = reader.hosts(names)
    for host in hosts:
        host.kill()
    for host in hosts:
        wipe(host)
        if reader.network.has_names:
            host.move(host.name)


def fill_disk(reader: Reader) -> None:
    host = reader.host("b")
    host.must("loggos topic create old-events --replication-factor 4")
    producer = Producer(reader.application.config)

    def write(count: int) -> None:
        for _ in range(count):
            producer.produce("old-events", os.urandom(900_000))
        assert producer.flush(60) == 0

    def is_full() -> bool:
        with open(host.disk / "filler", "ab") as filler:
            host.run(f"fallocate --offset {filler.tell()} --length {shutil.disk_usage(host.disk).free} filler")
        write(5)
        return "full" in host.run("loggos health")[1]

    write(70)
    eventually("its replica is complete", lambda: host.succeeds("loggos health --in-sync"))
    eventually("the disk is full", is_full)


def down_to_two(reader: Reader) -> None:
    grow(reader)
    lose_disk = {"# a loses its disk.": lambda: destroy(reader, "a", Host.wipe)}
    reader.read("troubleshooting.md#the-first-server-has-lost-its-disk", events=lose_disk)

    reader.read("procedures.md#from-three-servers-to-two")
