"""Clients on both sides of `loggos import kafka`: import_kafka.py STEP PLAINTEXT_BOOTSTRAP SASL_BOOTSTRAP

fill    writes a bit of everything and leaves a transaction open, which it commits at a line on stdin
dump    prints all that clients can read, as JSON
resume  goes on with an old and a new transactional id, and in an old group
"""

import json
import os
import sys
import time

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ConfigSource,
    NewPartitions,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

STEP, PLAIN, SASL = sys.argv[1:]
TIMEOUT = 120
PROTOCOL = os.environ.get("GROUP_PROTOCOL", "classic")
ANONYMOUS = {"bootstrap.servers": PLAIN, "log_level": 0, "reconnect.backoff.max.ms": 500}
ALICE = {
    **ANONYMOUS,
    "bootstrap.servers": SASL,
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "alice",
    "sasl.password": "old password",
}
admin = AdminClient(ANONYMOUS)


def done(futures):
    return {key: future.result(TIMEOUT) for key, future in futures.items()}


def retried(action):
    deadline = time.time() + TIMEOUT
    while True:
        try:
            return action()
        except KafkaException, AssertionError:
            if time.time() > deadline:
                raise
            time.sleep(0.3)


def eventually(condition):
    def check():
        assert condition()

    retried(check)


def send(producer, topic, values, partitions=1):
    errors = []
    for at, value in enumerate(values):
        producer.produce(
            topic,
            value,
            f"key {at % 7}",
            partition=at % partitions,
            headers={"at": str(at)},
            on_delivery=lambda error, _: error and errors.append(error),
        )
    assert producer.flush(TIMEOUT) == 0 and not errors, errors


def transactional(name):
    producer = Producer({**ANONYMOUS, "transactional.id": name, "transaction.timeout.ms": 900000})
    producer.init_transactions(TIMEOUT)
    return producer


def begin(producer, word, offset):
    producer.begin_transaction()
    send(producer, "payments", [f"{word} {at}" for at in range(6)], 2)
    group = Consumer({**ANONYMOUS, "group.id": "etl"})
    producer.send_offsets_to_transaction([TopicPartition("orders", 0, offset)], group.consumer_group_metadata(), TIMEOUT)
    group.close()


def read(topic, partitions, isolation="read_committed"):
    consumer = Consumer(
        {
            **ALICE,
            "group.id": "reader",
            "enable.auto.commit": False,
            "check.crcs": True,
            "enable.partition.eof": True,
            "isolation.level": isolation,
            "fetch.wait.max.ms": 50,
        }
    )
    consumer.assign([TopicPartition(topic, partition, -2) for partition in range(partitions)])
    records, ends = [], {}
    while len(ends) < partitions:
        one = consumer.poll(TIMEOUT)
        assert one is not None, f"{topic} has no end"
        if not one.error():
            records.append(
                [
                    one.partition(),
                    one.offset(),
                    one.timestamp(),
                    repr((one.key(), one.headers())),
                    one.value() and one.value().decode(),
                ]
            )
        elif one.error().code() == KafkaError._PARTITION_EOF:
            ends[one.partition()] = one.offset()
    consumer.close()
    return {"records": sorted(records), "ends": ends}


def offsets(group):
    found = done(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)]))[group]
    return sorted([one.topic, one.partition, one.offset, one.metadata] for one in found.topic_partitions)


def acl(name, pattern, user, operation, permission=AclPermissionType.ALLOW, kind=AclBinding):
    return kind(ResourceType.TOPIC, name, pattern, f"User:{user}", "*", operation, permission)


def fill():
    copies = len(admin.list_topics(timeout=TIMEOUT).brokers)
    compact = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
    done(
        admin.create_topics(
            [
                NewTopic("orders", 2, copies, config={"retention.ms": "-1", "max.message.bytes": "2000000"}),
                NewTopic("payments", 2, copies),
                NewTopic("table", 1, copies, config=compact),
                NewTopic("secret", 1, 1),
                NewTopic("empty", 1, copies),
                NewTopic("again", 1, copies),
                NewTopic("gone", 1, copies),
                NewTopic("rolled", 1, copies, config={"segment.bytes": "1300000"}),
            ]
        )
    )
    retried(lambda: done(admin.create_partitions([NewPartitions("orders", 3)])))
    # A new producer asks any broker, and fails the records of a partition that this broker doesn't know yet.
    for broker in admin.list_topics(timeout=TIMEOUT).brokers.values():
        one = {**ANONYMOUS, "bootstrap.servers": f"{broker.host}:{broker.port}"}
        eventually(lambda: AdminClient(one).list_topics("orders", TIMEOUT).topics["orders"].partitions.get(2))
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
        producer = Producer({**ANONYMOUS, "compression.type": codec, "enable.idempotence": True})
        send(producer, "orders", [f"{codec} {at} " * 20 for at in range(60)], 3)
    # Both segments are large enough to be linked.
    send(Producer({**ANONYMOUS, "enable.idempotence": True, "batch.num.messages": 3}), "rolled", ["x" * 4000] * 610)
    for topic in ["secret", "again", "gone"]:
        send(producer, topic, ["first"])
    for turn in range(4):
        send(producer, "table", [f"turn {turn}"] * 20 + [None])
        time.sleep(0.3)
    done(admin.delete_records([TopicPartition("orders", 1, 30)]))
    for group, protocol in [("billing", "classic"), ("a group/with ü", PROTOCOL), ("deleted", "classic")]:
        consumer = Consumer(
            {
                **ANONYMOUS,
                "group.id": group,
                "group.protocol": protocol,
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
            }
        )
        consumer.subscribe(["orders"])
        assert consumer.poll(TIMEOUT) is not None
        commits = [TopicPartition("orders", at, 40 + at, metadata="note") for at in range(3)]
        consumer.commit(offsets=commits + [TopicPartition("gone", 0, 1)], asynchronous=False)
        consumer.close()
    done(admin.delete_consumer_groups(["deleted"]))
    done(admin.delete_topics(["gone", "again"]))
    retried(lambda: done(admin.create_topics([NewTopic("again", 2, copies)])))
    setting = ConfigEntry("log.cleaner.delete.retention.ms", "90000000", incremental_operation=AlterConfigOpType.SET)
    done(admin.incremental_alter_configs([ConfigResource(ResourceType.BROKER, "1", incremental_configs=[setting])]))
    for user, mechanism in [
        ("alice", ScramMechanism.SCRAM_SHA_512),
        ("alice", ScramMechanism.SCRAM_SHA_256),
        ("bob", ScramMechanism.SCRAM_SHA_256),
    ]:
        change = UserScramCredentialUpsertion(user, ScramCredentialInfo(mechanism, 4096), b"old password")
        done(admin.alter_user_scram_credentials([change]))
    done(admin.alter_user_scram_credentials([UserScramCredentialDeletion("bob", ScramMechanism.SCRAM_SHA_256)]))
    literal, prefixed = ResourcePatternType.LITERAL, ResourcePatternType.PREFIXED
    done(
        admin.create_acls(
            [
                acl("secret", literal, "alice", AclOperation.ALL),
                acl("secret", literal, "bob", AclOperation.READ),
                acl("sec", prefixed, "eve", AclOperation.READ, AclPermissionType.DENY),
            ]
        )
    )
    done(admin.delete_acls([acl("secret", literal, "bob", AclOperation.READ, kind=AclBindingFilter)]))
    old = transactional("old")
    begin(old, "committed", 5)
    old.commit_transaction(TIMEOUT)
    begin(old, "aborted", 6)
    old.abort_transaction(TIMEOUT)
    spanning = transactional("spanning")
    begin(spanning, "spanning", 7)
    eventually(lambda: len(read("table", 1)["records"]) <= 28)
    # No cleaner may change the table while both sides are compared.
    setting = ConfigEntry("min.compaction.lag.ms", "86400000", incremental_operation=AlterConfigOpType.SET)
    done(admin.incremental_alter_configs([ConfigResource(ResourceType.TOPIC, "table", incremental_configs=[setting])]))
    print("filled", flush=True)
    if sys.stdin.readline():
        spanning.commit_transaction(TIMEOUT)
    os._exit(0)


def dump():
    alice = AdminClient(ALICE)
    cluster = alice.list_topics(timeout=TIMEOUT)
    names = sorted(name for name in cluster.topics if not name.startswith("__"))
    assert "secret" in names and "secret" not in admin.list_topics(timeout=TIMEOUT).topics, "the ACLs are enforced"

    def configs(kind, name, source):
        found = list(done(alice.describe_configs([ConfigResource(kind, name)])).values())[0]
        return {key: entry.value for key, entry in found.items() if entry.source == source.value}

    topics = {}
    for name, topic in done(alice.describe_topics(TopicCollection(names))).items():
        count = len(topic.partitions)
        topics[name] = {
            "id": str(topic.topic_id),
            "replicas": {one.id: one.replicas for one in cluster.topics[name].partitions.values()},
            "configs": configs(ResourceType.TOPIC, name, ConfigSource.DYNAMIC_TOPIC_CONFIG),
            "committed": read(name, count),
            "uncommitted": read(name, count, "read_uncommitted"),
        }
    groups = sorted(group.group_id for group in admin.list_consumer_groups().result(TIMEOUT).valid)
    everything = AclBindingFilter(
        ResourceType.ANY, None, ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY
    )
    users = admin.describe_user_scram_credentials().result(TIMEOUT)
    assert {"billing", "etl"} <= set(groups), groups
    return {
        "cluster": cluster.cluster_id,
        "brokers": {one.id: one.port for one in cluster.brokers.values()},
        "topics": topics,
        "groups": {group: offsets(group) for group in groups},
        "broker configs": configs(ResourceType.BROKER, "1", ConfigSource.DYNAMIC_BROKER_CONFIG),
        "acls": sorted(map(repr, admin.describe_acls(everything).result(TIMEOUT))),
        "users": {
            name: sorted([str(info.mechanism), info.iterations] for info in user.scram_credential_infos)
            for name, user in users.items()
        },
    }


def resume():
    assert offsets("etl")[0][2] == 7, "the pending offset is committed with its transaction"
    for name, offset in [("old", 8), ("new", 9)]:
        producer = transactional(name)
        begin(producer, name, offset)
        producer.commit_transaction(TIMEOUT)
    expected = sorted(f"{word} {at}" for word in ["committed", "spanning", "old", "new"] for at in range(6))
    eventually(lambda: sorted(one[4] for one in read("payments", 2)["records"]) == expected)
    send(Producer({**ALICE, "enable.idempotence": True}), "orders", ["later"] * 3, 3)
    consumer = Consumer({**ALICE, "group.id": "billing"})
    consumer.subscribe(["orders"])
    first = consumer.poll(TIMEOUT)
    assert first.offset() == 40 + first.partition(), first.offset()
    consumer.close()


if STEP == "dump":
    print(json.dumps(retried(dump), sort_keys=True, indent=1))
else:
    {"fill": fill, "resume": resume}[STEP]()
