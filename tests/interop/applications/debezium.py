"""Debezium streams a PostgreSQL table exactly once into a secured cluster, as a user with only the guide's rights."""

import json

import postgres
from cluster import LoopbackCluster, start_cluster
from machine import PEERS, Machine, http
from records import Output, Source

SNAPSHOT_ROWS = 100


def start_database(machine: Machine) -> int:
    """Returns the port of a server whose table `orders` has the rows for the snapshot."""
    port = machine.free_port()
    initdb = [postgres.PROGRAMS / "initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-locale"]
    machine.run([*postgres.CONTAINED, *initdb, "database"])

    settings = postgres.SETTINGS | {"listen_addresses": "127.0.0.1", "port": port, "wal_level": "logical"}
    flags = [f"--{key}={value}" for key, value in settings.items()]
    server = machine.start("postgres", [*postgres.CONTAINED, postgres.PROGRAMS / "postgres", "-D", "database", *flags])
    machine.wait_until("PostgreSQL is ready", lambda: "ready to accept connections" in server.output())

    postgres.sql(machine, port, "create table orders (id int primary key)")
    postgres.sql(machine, port, f"insert into orders select generate_series(0, {SNAPSHOT_ROWS - 1})")
    return port


def start_worker(machine: Machine, cluster: LoopbackCluster) -> str:
    """Returns the address of its REST API."""
    address = machine.free_address()
    cluster.servers[0].create_user("worker", "--connect", "etl", "--produce", "shop.*")
    properties = {
        "bootstrap.servers": cluster.bootstrap,
        "group.id": "etl",
        "config.storage.topic": "etl-configs",
        "offset.storage.topic": "etl-offsets",
        "status.storage.topic": "etl-status",
        "exactly.once.source.support": "enabled",
        "key.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
        "listeners": f"http://{address}",
        "plugin.path": PEERS / "debezium",
        "plugin.discovery": "service_load",
    }
    file = machine.write_properties("worker.properties", properties)

    machine.start_java("connect", "connect", "org.apache.kafka.connect.cli.ConnectDistributed", file)
    machine.wait_until("the Connect worker is ready", lambda: http(address, "/health")[0] == 200)
    return address


def run(machine: Machine) -> None:
    cluster = start_cluster(machine, is_secure=True)
    port = start_database(machine)
    worker = start_worker(machine, cluster)

    connector = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": "127.0.0.1",
        "database.port": port,
        "database.user": "postgres",
        "database.dbname": "postgres",
        "topic.prefix": "shop",
        "exactly.once.support": "required",
    }
    status, body = http(worker, "/connectors/orders/config", "PUT", json.dumps(connector))
    assert status == 201, body

    def insert(number: int) -> None:
        postgres.sql(machine, port, f"insert into orders values ({number})")

    rows = Source(insert, first=SNAPSHOT_ROWS)
    changes = Output(cluster, "shop.public.orders", rows, lambda value: json.loads(value)["after"]["id"])
    changes.await_progress()

    cluster.fail_over(changes.await_progress)
    changes.finish(is_exactly_once=True)

    tasks = json.loads(http(worker, "/connectors/orders/status")[1])["tasks"]
    assert [task["state"] for task in tasks] == ["RUNNING"], tasks
