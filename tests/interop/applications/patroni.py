"""Patroni keeps its leader lock in the coordinator. Only the loss of the PostgreSQL primary may cause a promotion."""

import json

import postgres
from cluster import LoopbackCluster, start_cluster
from machine import PEERS, Machine, http


class Node:
    """Patroni with its PostgreSQL server."""

    def __init__(self, machine: Machine, cluster: LoopbackCluster, name: str) -> None:
        self.machine = machine
        self.api_address = machine.free_address()
        self.port = machine.free_port()
        address = f"127.0.0.1:{self.port}"

        config = {
            "scope": "shop",
            "name": name,
            "zookeeper": {"hosts": [server.zookeeper_address for server in cluster.servers]},
            "restapi": {"listen": self.api_address, "connect_address": self.api_address},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"synchronous_mode": True}, "initdb": ["no-sync", "no-locale"]},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": str(postgres.PROGRAMS),
                "data_dir": str(machine.directory / name),
                "pgpass": str(machine.directory / f"{name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "basebackup": {"checkpoint": "fast"},
                "parameters": postgres.SETTINGS,
            },
        }
        # JSON is YAML too.
        file = machine.directory / f"{name}.yml"
        file.write_text(json.dumps(config))
        self.process = machine.start(name, [*postgres.CONTAINED, PEERS / "patroni/bin/patroni", file])

    def has_role(self, role: str) -> bool:
        return http(self.api_address, f"/{role}")[0] == 200

    def lock_renewals(self) -> int:
        """How often Patroni's loop has found that this node has the leader lock."""
        return self.process.output().count("the leader with the lock")

    def sql(self, statement: str) -> str:
        return postgres.sql(self.machine, self.port, statement)


def run(machine: Machine) -> None:
    cluster = start_cluster(machine)
    primary = Node(machine, cluster, "first")
    machine.wait_until("the first node is the primary", lambda: primary.has_role("primary"))
    standby = Node(machine, cluster, "second")
    machine.wait_until("the second node is a synchronous standby", lambda: standby.has_role("synchronous"))

    primary.sql("create table orders (id serial)")
    started_at = primary.sql("select pg_postmaster_start_time()")

    def await_progress() -> None:
        # The first of two rounds may have begun before the kill.
        expected = primary.lock_renewals() + 2
        machine.wait_until("the primary still has the lock", lambda: primary.lock_renewals() >= expected)
        primary.sql("insert into orders default values")

    cluster.fail_over(await_progress)
    assert primary.sql("select pg_postmaster_start_time()") == started_at, "the primary was demoted"
    assert standby.has_role("replica"), "the standby was promoted"
    rows = primary.sql("select count(*) from orders")

    primary.process.kill()
    machine.wait_until("the second node is the primary", lambda: standby.has_role("primary"))
    assert standby.sql("select count(*) from orders") == rows
    print(f"the standby took over with all {rows} rows")
