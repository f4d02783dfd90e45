#!/usr/bin/env python3
"""Counts a broker's instructions per Produce and Fetch with callgrind, on x86-64.

benches/instructions.py BINARY...
"""

import ctypes
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/harness"))
from ports import free_port

CONNECTIONS, ROUNDS, SAMPLES = 64, 25, 5
ANY_PORT = "127.0.0.1:0"
# One topic "t" with the one partition 0.
PARTITION = struct.pack(">ih1sii", 1, 1, b"t", 1, 0)


def reject_get_auxv() -> None:
    """PR_GET_AUXV names a vDSO that Valgrind has unmapped, so make rustix fall back to /proc/self/auxv."""
    load, skip_unless, finish = 0x20, 0x15, 0x06
    prctl, get_auxv, einval, allow = 157, 0x41555856, 0x50016, 0x7FFF0000
    set_no_new_privs, set_seccomp, mode_filter = 38, 22, 2
    rules = [(load, 0, 0), (skip_unless, 3, prctl), (load, 0, 16), (skip_unless, 1, get_auxv)]
    rules += [(finish, 0, einval), (finish, 0, allow)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HxBI", *rule) for rule in rules))
    program = struct.pack("HP", len(rules), ctypes.addressof(code))
    libc = ctypes.CDLL(None)
    if libc.prctl(set_no_new_privs, 1, 0, 0, 0) or libc.prctl(set_seccomp, mode_filter, program, 0, 0):
        raise OSError("can't install the seccomp filter")


def record_batch() -> bytes:
    """One record of 200 B."""
    record = bytes([0x9E, 3, 0, 0, 0, 1, 0x90, 3]) + bytes(201)
    now = int(time.time() * 1000)
    body = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + record
    crc = 0xFFFFFFFF
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc ^ 0xFFFFFFFF) + body


BATCH = record_batch()


class Client:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.responses = self.socket.makefile("rb")
        self.session = self.epoch = 0

    def send(self, key: int, version: int, body: bytes) -> None:
        self.socket.sendall(struct.pack(">ihhih", len(body) + 10, key, version, 0, 0) + body)

    def receive(self) -> bytes:
        return self.responses.read(int.from_bytes(self.responses.read(4), "big"))[4:]


def produce(clients: list[Client]) -> None:
    for client in clients:
        client.send(0, 7, struct.pack(">hhi", -1, -1, 60_000) + PARTITION + struct.pack(">i", len(BATCH)) + BATCH)
    for client in clients:
        response = client.receive()
        assert response.startswith(PARTITION + bytes(2)), response


def fetch(clients: list[Client]) -> None:
    for client in clients:
        head = struct.pack(">iiiibii", -1, 500, 1, 1 << 20, 0, client.session, client.epoch)
        client.send(1, 11, head + PARTITION + struct.pack(">iqqiih", -1, client.epoch, -1, len(BATCH), 0, 0))
    for client in clients:
        response = client.receive()
        assert response.endswith(BATCH[16:]), response
        client.session, client.epoch = int.from_bytes(response[6:10], "big"), client.epoch + 1


def start(stack: ExitStack, data: Path, command: list[str]) -> int:
    log = data.with_suffix(".log")
    command = [*command, "--data-dir", str(data), "--http-listen", ANY_PORT, "--threads", "1"]
    with log.open("w") as output:
        server = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output, preexec_fn=reject_get_auxv))
    stack.callback(server.kill)
    deadline = time.monotonic() + 180
    while "is up" not in log.read_text():
        assert server.poll() is None and time.monotonic() < deadline, log.read_text()
        time.sleep(0.2)
    return server.pid


def sample(pid: int, directory: Path, work: Callable[[list[Client]], None], clients: list[Client]) -> int:
    subprocess.run(["callgrind_control", "--zero", str(pid)], check=True, capture_output=True)
    for _ in range(ROUNDS):
        work(clients)
    subprocess.run(["callgrind_control", "--dump", str(pid)], check=True, capture_output=True)
    totals = []
    for dump in directory.glob("counts.*"):
        totals += [int(total) for total in re.findall(r"totals: (\d+)", dump.read_text())]
        dump.unlink()
    # The busiest thread runs the handlers; the journal's work depends on the disk's timing.
    return max(totals) // (ROUNDS * CONNECTIONS)


def measure(binary: str) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        coordinator = f"127.0.0.1:{free_port()}"
        options = f"--coordinator-listen {coordinator} --peer-listen {ANY_PORT} --bulk-listen {ANY_PORT}"
        start(stack, directory / "coordinator", [binary, "coordinator", *options.split()])
        port = free_port()
        options = f"--coordinator {coordinator} --listen 127.0.0.1:{port} --session-timeout-ms 50000"
        options += " --set loggos.disk.timeout.ms=60000 --set loggos.scrub.bytes.per.second=0"
        callgrind = ["valgrind", "--tool=callgrind", "--separate-threads=yes", f"--callgrind-out-file={directory}/counts"]
        pid = start(stack, directory / "broker", [*callgrind, binary, "serve", *options.split()])
        subprocess.run([binary, "topic", "create", "t", "--bootstrap", f"127.0.0.1:{port}"], check=True, capture_output=True)
        clients = [Client(port) for _ in range(CONNECTIONS)]
        for work in (produce, fetch):
            work(clients)
            counts = sorted(sample(pid, directory, work, clients) for _ in range(SAMPLES))
            print(f"{binary} {work.__name__}: {counts[SAMPLES // 2]} ({counts[0]} to {counts[-1]})", flush=True)


if __name__ == "__main__":
    for argument in sys.argv[1:] or sys.exit(__doc__):
        measure(argument)
