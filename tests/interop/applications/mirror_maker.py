"""MirrorMaker 2 copies records, topic configs, a group's offsets and the schemas from one cluster to another."""

import json

from cluster import LoopbackCluster, start_cluster
from confluent_kafka import Consumer, TopicPartition
from machine import DEADLINE_SECONDS, Machine, http
from records import Output, produce_numbers

COMMITTED_OFFSET = 5


def start_mirror_maker(machine: Machine, main: LoopbackCluster, standby: LoopbackCluster) -> None:
    properties = {
        "clusters": "main,standby",
        "main.bootstrap.servers": main.bootstrap,
        "standby.bootstrap.servers": standby.bootstrap,
        "main->standby.enabled": "true",
        "sync.group.offsets.enabled": "true",
        # The rest makes the run short and small.
        "standby->main.emit.heartbeats.enabled": "false",
        "emit.checkpoints.interval.seconds": 5,
        "sync.group.offsets.interval.seconds": 5,
        "offset.storage.partitions": 1,
        "status.storage.partitions": 1,
        "plugin.discovery": "service_load",
    }
    file = machine.write_properties("mirror-maker.properties", properties)
    machine.start_java("mirror-maker", "connect", "org.apache.kafka.connect.mirror.MirrorMaker", file)


def register_schema(cluster: LoopbackCluster) -> None:
    request = json.dumps({"schema": json.dumps({"type": "record", "name": "Invoice", "fields": []})})
    status, body = http(cluster.servers[0].http_address, "/subjects/invoices-value/versions", "POST", request)
    assert status == 200, body


def run(machine: Machine) -> None:
    main = start_cluster(machine, "main")
    standby = start_cluster(machine, "standby")
    main.create_topic("orders", {"retention.ms": "-1"})
    register_schema(main)
    orders = produce_numbers(main, "orders")

    billing = Consumer(main.client_config | {"group.id": "billing"})
    billing.commit(offsets=[TopicPartition("orders", 0, COMMITTED_OFFSET)], asynchronous=False)
    billing.close()

    start_mirror_maker(machine, main, standby)
    copies = Output(standby, "main.orders", orders)
    copies.await_progress()

    machine.wait_until("the schemas have a copy", lambda: "main._schemas" in standby.topics())
    assert standby.topic_config("main._schemas", "cleanup.policy") == "compact"
    assert standby.topic_config("main.orders", "retention.ms") == "-1"

    # A translated offset may lag behind the source's, but must never skip a record.
    billing = Consumer(standby.client_config | {"group.id": "billing"})

    def translated_offset() -> int:
        return billing.committed([TopicPartition("main.orders", 0)], DEADLINE_SECONDS)[0].offset

    machine.wait_until("the group's offset is translated", lambda: translated_offset() > 0)
    assert translated_offset() <= COMMITTED_OFFSET
    billing.close()

    main.fail_over(copies.await_progress)
    standby.fail_over(copies.await_progress)
    copies.finish(is_exactly_once=False)
