#!/usr/bin/env python3
"""Writes a small data directory that holds everything a user can store, by a given binary, and says what is in it.

usage: write.py LOGGOS OUT_DIR          (needs confluent-kafka, kazoo, zstd)

OUT_DIR/stopped.tar.zst   after a clean stop
OUT_DIR/killed.tar.zst    after kill -9 under load: the journal and the votes must be replayed
OUT_DIR/expected.json     what every later release must find in them; check.py compares
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile

import server
from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

exe, out = os.path.abspath(sys.argv[1]), os.path.abspath(sys.argv[2])
os.makedirs(out, exist_ok=True)
root = tempfile.mkdtemp(prefix="released")
data = os.path.join(root, "data")
s = server.start(exe, data, compacts=True)
expected = {
    "version": subprocess.run([exe, "--version"], capture_output=True, text=True).stdout.strip(),
    "topics": {},
    "offsets": {},
    "nodes": {},
}

admin = AdminClient({"bootstrap.servers": s.kafka})


def topic(name, partitions, configs, records, codec):
    admin.create_topics([NewTopic(name, partitions, 1, config={"retention.ms": "-1", **configs})])[name].result(20)
    p = Producer(
        {
            "bootstrap.servers": s.kafka,
            "compression.type": codec,
            "enable.idempotence": True,
            "acks": "all",
            "linger.ms": 5,
            "batch.num.messages": 50,
        }
    )
    for i in range(records):
        value = None if i % 97 == 96 else (f"record {i} of {name}: " + "αβγ " * (i % 7)).encode()
        p.produce(
            name,
            value,
            key=f"key-{i % 13}",
            partition=i % partitions,
            timestamp=1_750_000_000_000 + i,
            headers=[("n", str(i)), ("empty", b""), ("null", None)],
        )
        if i % 500 == 0:
            p.poll(0)
    assert p.flush(30) == 0


for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
    topic(
        f"lines-{codec}",
        3,
        {"segment.bytes": "1048576"} if codec == "none" else {},
        20_000 if codec == "none" else 2_000,
        codec,
    )
topic(
    "kept.for_ever-1",
    1,
    {"retention.ms": "-1", "cleanup.policy": "compact", "max.compaction.lag.ms": "1000", "max.message.bytes": "2000000"},
    500,
    "lz4",
)
topic("gone", 2, {}, 100, "none")
admin.delete_topics(["gone"])["gone"].result(20)
admin.delete_records([TopicPartition("lines-gzip", 0, 100)])[TopicPartition("lines-gzip", 0, 100)].result(
    20
) if hasattr(admin, "delete_records") else None
admin.incremental_alter_configs(
    [
        ConfigResource(
            ResourceType.TOPIC,
            "lines-lz4",
            incremental_configs=[
                ConfigEntry("retention.bytes", "123456789", incremental_operation=AlterConfigOpType.SET)
            ],
        )
    ]
)

for group, protocol in (("classic group/α", "classic"), ("consumer-group", "consumer")):
    c = Consumer(
        {
            "bootstrap.servers": s.kafka,
            "group.id": group,
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    c.subscribe(["lines-none"])
    read = 0
    while read < 3000:
        read += len(c.consume(500, 1))
    c.commit(asynchronous=False)
    c.close()
    got = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result(20).topic_partitions
    expected["offsets"][group] = sorted([t.topic, t.partition, t.offset] for t in got if t.offset >= 0)

topic("transactional", 2, {}, 0, "none")
topic("large", 1, {}, 0, "none")
copier = Producer({"bootstrap.servers": s.kafka, "transactional.id": "copier/α"})
copier.init_transactions(20)
member = Consumer({"bootstrap.servers": s.kafka, "group.id": "copier"})
for n in range(6):  # the odd ones are aborted
    copier.begin_transaction()
    for i in range(20):
        copier.produce("transactional", f"transaction {n}, record {i}", partition=i % 2)
    copier.send_offsets_to_transaction([TopicPartition("lines-none", 0, 100 + n)], member.consumer_group_metadata(), 20)
    copier.flush(20)
    (copier.abort_transaction if n % 2 else copier.commit_transaction)(20)
member.close()
expected["offsets"]["copier"] = [["lines-none", 0, 104]]

user = UserScramCredentialUpsertion("shop", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), b"example")
admin.alter_user_scram_credentials([user])["shop"].result(20)
for line in (
    "acl allow shop read,write topic lines*",
    "acl deny shop write topic lines-lz4",
    "quota set shop --produce 10MB/s",
):
    subprocess.run([exe, *line.split(), "--bootstrap", s.kafka], check=True, capture_output=True)
expected["access"] = server.read_access(exe, s.kafka)

z = KazooClient(hosts=s.zk)
z.start()
z.add_auth("digest", "shop:secret")
z.create("/app/config/a", b"\x00\x01binary", makepath=True)
z.create("/app/locked", b"for shop alone", acl=[make_digest_acl("shop", "secret", all=True)])
for _ in range(3):
    z.create("/app/queue/item-", b"x", sequence=True, makepath=True)
z.set("/app/config/a", b"second version")
z.create("/app/ephemeral", b"", ephemeral=True)
for path in ("/app/config/a", "/app/locked", "/app/queue"):
    value, stat = z.get(path)
    expected["nodes"][path] = {
        "data": value.hex(),
        "version": stat.version,
        "czxid": stat.czxid,
        "mzxid": stat.mzxid,
        "children": sorted(z.get_children(path)),
    }
z.stop()

expected["topics"] = server.read_topics(s.kafka)
expected["configs"] = server.read_configs(s.kafka)


def pack(name):
    subprocess.run(
        [
            "tar",
            "--sort=name",
            "--use-compress-program=zstd -19 -T1",
            "-cf",
            os.path.join(out, name),
            "-C",
            root,
            "data",
        ],
        check=True,
    )


s.stop()
pack("stopped.tar.zst")
s = server.start(exe, data)
# acknowledged right before the kill
p = Producer({"bootstrap.servers": s.kafka, "acks": "all", "enable.idempotence": True, "linger.ms": 0})
for i in range(300):
    p.produce("lines-zstd", f"last words {i}".encode(), partition=i % 3)
for i in range(24):  # these bypass the journal
    p.produce("large", f"large {i:04}".encode() * 90_000)
assert p.flush(30) == 0
killed = server.read_topics(s.kafka)
os.kill(s.pid, signal.SIGKILL)
s.proc.wait()
pack("killed.tar.zst")
expected["killed_topics"] = killed
json.dump(expected, open(os.path.join(out, "expected.json"), "w"), indent=1, ensure_ascii=False, sort_keys=True)
shutil.rmtree(root)
print("written:", {f: os.path.getsize(os.path.join(out, f)) for f in sorted(os.listdir(out))})
