#!/usr/bin/env python3
"""Three outputs of `loggos load`, and their server, which has further records. See state.py for the usage.

The outputs are Parquet, JSON lines by date, and the decoded Parquet of a compacted topic.
"""

import json
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import pyarrow.parquet
import server
import state
from state import same

PARTITIONS = 2
LOADED, WAITING, NEW = range(200), range(200, 300), range(300, 400)
SCHEMA = {"type": "record", "name": "User", "fields": [{"name": "id", "type": "long"}]}


def register(broker: server.Server) -> None:
    body = json.dumps({"schema": json.dumps(SCHEMA)}).encode()
    url = f"http://{broker.http}/subjects/users-value/versions"
    request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
    urllib.request.urlopen(request, timeout=state.TIMEOUT_SECONDS).close()


def produce(broker: server.Server, numbers: range) -> None:
    state.produce(broker, "clicks", PARTITIONS, numbers)

    users = "".join(f"{number}={json.dumps({'id': number})}\n" for number in numbers)
    command = [state.LOGGOS, "produce", "users", "--key-separator", "=", "--encode", "--bootstrap", broker.kafka]
    subprocess.run([*command, "--schema-registry", f"http://{broker.http}"], input=users, text=True, check=True)


def load(broker: server.Server) -> None:
    state.tool(broker, "load", "clicks", "--to", "lake/parquet")
    state.tool(broker, "load", "clicks", "--to", "lake/dated", "--format", "jsonl", "--partition-by", "day")
    state.tool(broker, "load", "users", "--to", "lake/decoded", "--decode", "--schema-registry", f"http://{broker.http}")


def data_files(output: str = "") -> list[Path]:
    """Names that begin with `_` are the loader's own."""
    files = (path for path in Path("lake", output).rglob("*") if path.is_file())
    return [file for file in files if not any(part.startswith("_") for part in file.parts)]


def values(output: str) -> list[Any]:
    rows = []
    for file in data_files(output):
        if file.suffix == ".parquet":
            rows += pyarrow.parquet.ParquetFile(file).read().to_pylist()
        else:
            rows += map(json.loads, file.read_text().splitlines())
    return [row["value"] for row in rows]


def assert_loaded_once(numbers: list[int]) -> None:
    same("the Parquet files", numbers, sorted(map(int, values("parquet"))))
    same("the JSON lines", numbers, sorted(map(int, values("dated"))))
    same("the decoded files", numbers, sorted(user["id"] for user in values("decoded")))


def write() -> None:
    broker = server.start(state.LOGGOS, "data")
    state.keep_for_ever(broker)
    state.tool(broker, "topic", "create", "clicks", "--partitions", str(PARTITIONS))
    # After a pause longer than `delete.retention.ms`, a load would report that it may have missed tombstones.
    compacted = ("-c", "cleanup.policy=compact", "-c", f"delete.retention.ms={state.CENTURY_MINUTES * 60_000}")
    state.tool(broker, "topic", "create", "users", "--partitions", "1", *compacted)
    register(broker)

    produce(broker, LOADED)
    load(broker)
    produce(broker, WAITING)
    broker.stop()
    state.pack("data", "lake")


def check() -> None:
    assert_loaded_once([*LOADED])
    released = {file: file.read_bytes() for file in data_files()}
    broker = server.start(state.LOGGOS, "data")

    load(broker)
    assert_loaded_once([*LOADED, *WAITING])

    # This run reads the progress that the previous one has written.
    produce(broker, NEW)
    load(broker)
    assert_loaded_once([*LOADED, *WAITING, *NEW])

    same("the release's files", released, {file: file.read_bytes() for file in released})
    broker.stop()


if __name__ == "__main__":
    state.main(write, check)
