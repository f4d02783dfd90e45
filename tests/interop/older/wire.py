"""Kafka's protocol by the message definitions in Kafka 3.9's own jar, and message formats 0 and 1."""

import functools
import gzip
import io
import json
import re
import socket
import struct
import zipfile
import zlib
from collections.abc import Iterator

from machine import DEADLINE_SECONDS, PEERS

KAFKA_JARS = PEERS / "kafka-on-zookeeper/lib"
NUMBERS = {"bool": ">?", "int8": ">b", "int16": ">h", "int32": ">i", "int64": ">q"}
GZIP = 1


@functools.cache
def definition(name: str) -> dict:
    with zipfile.ZipFile(next(KAFKA_JARS.glob("kafka-clients-*.jar"))) as jar:
        text = jar.read(f"common/message/{name}.json").decode()
    return json.loads(re.sub(r"(?m)^\s*//.*", "", text))


def has(versions: str, version: int) -> bool:
    if versions == "none":
        return False
    first, _, last = versions.replace("+", "-999").partition("-")
    return int(first) <= version <= int(last or first)


class Codec:
    """One version of a message. A struct is a dictionary by Kafka's field names; tagged fields are left out."""

    def __init__(self, name: str, version: int) -> None:
        self.message = definition(name)
        self.version = version
        self.is_flexible = has(self.message["flexibleVersions"], version)

    def fields(self, parent: dict) -> list[dict]:
        return [field for field in parent["fields"] if has(field["versions"], self.version) and "tag" not in field]

    def length(self, length: int, layout: str) -> bytes:
        if not self.is_flexible:
            return struct.pack(layout, length)
        assert length < 127, "only short lengths are written compactly"
        return bytes([length + 1])

    def encode(self, field: dict, kind: str, value: object) -> bytes:
        if kind in NUMBERS:
            return struct.pack(NUMBERS[kind], value)
        if value is None:
            return self.length(-1, ">h" if kind == "string" else ">i")
        if kind == "string":
            return self.length(len(value.encode()), ">h") + value.encode()
        if kind == "records":
            return self.length(len(value), ">i") + value
        if kind.startswith("[]"):
            return self.length(len(value), ">i") + b"".join(self.encode(field, kind[2:], item) for item in value)

        parts = (self.encode(one, one["type"], value.get(one["name"], default(one))) for one in self.fields(field))
        return b"".join(parts) + bytes(self.is_flexible)

    def read_length(self, source: io.BytesIO, kind: str) -> int:
        if not self.is_flexible:
            return self.decode({}, kind, source)
        length = source.read(1)[0]
        assert length < 128, "only short lengths are read compactly"
        return length - 1

    def decode(self, field: dict, kind: str, source: io.BytesIO) -> object:
        if kind in NUMBERS:
            return struct.unpack(NUMBERS[kind], source.read(struct.calcsize(NUMBERS[kind])))[0]
        if kind in ("string", "records") or kind.startswith("[]"):
            length = self.read_length(source, "int16" if kind == "string" else "int32")
            if length < 0:
                return None
            if kind.startswith("[]"):
                return [self.decode(field, kind[2:], source) for _ in range(length)]
            return source.read(length).decode() if kind == "string" else source.read(length)

        value = {one["name"]: self.decode(one, one["type"], source) for one in self.fields(field)}
        assert not self.is_flexible or source.read(1) == b"\0", "no tagged fields are read"
        return value


def default(field: dict) -> object:
    text = str(field.get("default", ""))
    if field["type"] in NUMBERS:
        return {"": 0, "false": 0, "true": 1}.get(text) if text in ("", "false", "true") else int(text, 0)
    if text == "null":
        return None
    return [] if field["type"].startswith("[]") else text


def request(api: str, version: int, body: dict) -> bytes:
    codec = Codec(f"{api}Request", version)
    header = struct.pack(">hhih5s", codec.message["apiKey"], version, 7, 5, b"older") + bytes(codec.is_flexible)
    frame = header + codec.encode(codec.message, "struct", body)
    return struct.pack(">i", len(frame)) + frame


class Connection:
    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), DEADLINE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.responses = self.socket.makefile("rb")

    def close(self) -> None:
        self.responses.close()
        self.socket.close()

    def receive(self, api: str, version: int) -> dict:
        prefix = self.responses.read(4)
        if not prefix:
            raise ConnectionError(f"{api} {version} has closed the connection")

        codec = Codec(f"{api}Response", version)
        source = io.BytesIO(self.responses.read(int.from_bytes(prefix, "big")))
        assert source.read(4 + codec.is_flexible)[:4] == struct.pack(">i", 7), "the correlation id"
        response = codec.decode(codec.message, "struct", source)
        assert not source.read(), f"{api} {version} has bytes after its last field"
        return response

    def call(self, api: str, version: int, **body: object) -> dict:
        self.socket.sendall(request(api, version, body))
        return self.receive(api, version)


def produce_body(topic: str, records: bytes | None, partition: int = 0, acks: int = -1) -> dict:
    data = [{"Name": topic, "PartitionData": [{"Index": partition, "Records": records}]}]
    return {"Acks": acks, "TimeoutMs": 60_000, "TopicData": data}


def fetch_body(topic: str, offsets: dict[int, int], max_bytes: int = 1 << 20, wait_ms: int = 0) -> dict:
    partitions = [{"Partition": one, "FetchOffset": offset, "PartitionMaxBytes": max_bytes} for one, offset in offsets.items()]
    return {"MaxWaitMs": wait_ms, "MinBytes": 1, "Topics": [{"Topic": topic, "Partitions": partitions}]}


def message(magic: int, key: bytes | None, value: bytes | None, time: int = -1, codec: int = 0, offset: int = 0) -> bytes:
    body = struct.pack(">bb", magic, codec) + (struct.pack(">q", time) if magic else b"")
    for field in key, value:
        body += struct.pack(">i", -1) if field is None else struct.pack(">i", len(field)) + field
    return struct.pack(">qiI", offset, len(body) + 4, zlib.crc32(body)) + body


def gzipped(magic: int, messages: bytes, time: int = -1) -> bytes:
    return message(magic, None, gzip.compress(messages), time, GZIP)


def whole_messages(messages: bytes) -> Iterator[tuple[int, bytes]]:
    """The offset and the bytes from the CRC on of each message, without a cut one at the end."""
    at = 0
    while at + 12 <= len(messages):
        offset, length = struct.unpack_from(">qi", messages, at)
        at += 12 + length
        if at <= len(messages):
            yield offset, messages[at - length : at]


def parse(messages: bytes) -> list[dict]:
    """The records of a message set, as a consumer sees them."""
    records = []
    for offset, body in whole_messages(messages):
        source = io.BytesIO(body)
        crc, magic, attributes = struct.unpack(">Ibb", source.read(6))
        assert crc == zlib.crc32(body[4:]), f"the CRC at offset {offset}"
        time = struct.unpack(">q", source.read(8))[0] if magic else None
        lengths = (struct.unpack(">i", source.read(4))[0] for _ in range(2))
        key, value = (None if length < 0 else source.read(length) for length in lengths)

        if attributes & 7 == GZIP:
            inner = parse(gzip.decompress(value))
            base = offset - inner[-1]["offset"]
            records += [record | {"offset": record["offset"] + base} for record in inner]
        else:
            records.append({"offset": offset, "magic": magic, "attributes": attributes, "time": time, "key": key, "value": value})
    return records
