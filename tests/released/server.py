"""A Loggos server on free loopback ports, and what can be read from it. Used by the other scripts here."""

import atexit
import hashlib
import json
import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import (
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ConfigResource,
    ResourcePatternType,
    ResourceType,
)

sys.path.append(str(Path(__file__).resolve().parents[1] / "harness"))
from ports import free_port

IS_FULL_SIZE = os.environ.get("LOGGOS_FULL_SIZE") == "true"


def is_last(release: str | Path) -> bool:
    """Whether a release's directory is that of the last release."""
    return Path(release).resolve().name == Path(__file__).with_name("last").read_text().strip()


class Server:
    def __init__(self, proc, kafka, zk, http, log):
        self.proc, self.pid, self.kafka, self.zk = proc, proc.pid, kafka, zk
        self.http, self.log = http, log

    def stop(self):
        self.proc.send_signal(signal.SIGTERM)
        code = self.proc.wait(30)
        with open(self.log, errors="replace") as log:
            panics = [line for line in log if " panicked at " in line]
        assert not panics, panics
        assert code == 0, "the stop was not clean"


def start(exe: str, data: str, compacts: bool = False, flags: Sequence[str] = ()) -> Server:
    return await_ready(spawn(exe, data, f"127.0.0.1:{free_port()}", compacts, flags))


def spawn(exe: str, data: str, peer: str, compacts: bool = False, flags: Sequence[str] = (), session_ms: int = 10_000) -> Server:
    """Listens on the host of `peer`. The cleaner is off by default, so that a compacted topic is compared as it was stored."""
    host = peer.partition(":")[0]
    k, z, h, b = (f"{host}:{free_port()}" for _ in range(4))
    log = open(os.path.join(os.path.dirname(data), "server.log"), "ab")
    proc = subprocess.Popen(
        [
            exe,
            "serve",
            "--data-dir",
            data,
            "--listen",
            k,
            "--coordinator-listen",
            z,
            "--http-listen",
            h,
            "--peer-listen",
            peer,
            "--bulk-listen",
            b,
            "--session-timeout-ms",
            str(session_ms),
            "--set",
            "loggos.journal.bytes=33554432",
            "--set",
            "log.cleaner.backoff.ms=200" if compacts else "log.cleaner.enable=false",
            *flags,
        ],
        stdout=log,
        stderr=log,
        stdin=subprocess.DEVNULL,
    )
    atexit.register(proc.kill)
    return Server(proc, k, z, h, log.name)


def await_ready(server: Server) -> Server:
    end = time.time() + 30
    while time.time() < end and server.proc.poll() is None:
        try:
            # The Kafka port already accepts connections while the HTTP routes still respond with 503.
            urllib.request.urlopen(f"http://{server.http}/readyz", timeout=5).close()
            return server
        except OSError:
            time.sleep(0.02)
    raise SystemExit(f"the server didn't start: {open(server.log).read()[-800:]}")


def read_topics(kafka):
    """{topic: [[first offset, end offset, sha256 of all its records] per partition]}"""
    topics = AdminClient({"bootstrap.servers": kafka}).list_topics(timeout=20).topics
    out = {}
    for name, topic in sorted(topics.items()):
        rows = []
        for number in sorted(topic.partitions):
            c = Consumer(
                {
                    "bootstrap.servers": kafka,
                    "group.id": "reader",
                    "enable.auto.commit": False,
                    "auto.offset.reset": "error",
                    "check.crcs": True,
                    "enable.partition.eof": True,
                    "fetch.wait.max.ms": 10,
                }
            )
            at = TopicPartition(name, number)
            low, high = c.get_watermark_offsets(at, 20)
            sum_, next_ = hashlib.sha256(), low
            at.offset = low
            c.assign([at])
            end = time.time() + 30
            while next_ < high:
                assert time.time() < end, f"{name}-{number} stands at {next_} of {high}"
                for m in c.consume(1000, 0.1):
                    # Transaction markers have offsets too.
                    if m.error() and m.error().code() == KafkaError._PARTITION_EOF:
                        next_ = m.offset()
                        continue
                    assert m.error() is None, m.error()
                    sum_.update(repr((m.offset(), m.timestamp(), m.key(), m.value(), m.headers())).encode())
                    next_ = m.offset() + 1
            c.close()
            rows.append([low, high, sum_.hexdigest()])
        out[name] = rows
    return out


def read_configs(kafka):
    admin = AdminClient({"bootstrap.servers": kafka})
    names = sorted(admin.list_topics(timeout=20).topics)
    got = admin.describe_configs([ConfigResource(ResourceType.TOPIC, n) for n in names])
    return {
        r.name: {e.name: e.value for e in f.result(20).values() if not e.is_default}
        for r, f in sorted(got.items(), key=lambda i: i[0].name)
    }


def read_access(exe: str, kafka: str) -> dict:
    """ACLs, SCRAM users and quotas."""
    admin = AdminClient({"bootstrap.servers": kafka})
    every = AclBindingFilter(
        ResourceType.ANY, None, ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY
    )
    acls = [
        [
            a.restype.name,
            a.name,
            a.resource_pattern_type.name,
            a.principal,
            a.host,
            a.operation.name,
            a.permission_type.name,
        ]
        for a in admin.describe_acls(every).result(20)
    ]
    users = {
        name: sorted([c.mechanism.name, c.iterations] for c in user.scram_credential_infos)
        for name, user in admin.describe_user_scram_credentials().result(20).items()
    }
    quotas = subprocess.check_output([exe, "quota", "list", "--json", "--bootstrap", kafka], text=True)
    return {"acls": sorted(acls), "users": users, "quotas": json.loads(quotas)}
