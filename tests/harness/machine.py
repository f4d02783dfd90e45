"""The directory, the loopback ports and the processes of one run. All of them end with it."""

import os
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from ports import free_port

REPOSITORY = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")).resolve()
PEERS = TARGET / "peers"
# Long enough for a JVM to start on a busy machine.
DEADLINE_SECONDS = 300
# A small heap and only the quick compiler, since a run is short.
JAVA = ["java", "-Xmx700m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


class Process:
    """A program in a process group of its own. It can be killed and started again."""

    def __init__(self, command: Sequence[str | Path], log: Path, variables: Mapping[str, str]) -> None:
        self.command = command
        self.log = log
        self.variables = {**os.environ, "NO_COLOR": "1", **variables}
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                self.command,
                cwd=self.log.parent,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.should_run = True

    def kill(self) -> None:
        self.should_run = False
        if self.child.poll() is None:
            os.killpg(self.child.pid, signal.SIGKILL)
            self.child.wait()

    def end(self, how: signal.Signals) -> int:
        """Sends the signal, and returns the program's exit code."""
        self.should_run = False
        self.child.send_signal(how)
        return self.child.wait(DEADLINE_SECONDS)

    def stop(self) -> None:
        """Ends the program with SIGTERM, as an operator would. It must exit with 0."""
        code = self.end(signal.SIGTERM)
        assert code == 0, f"{self.log.stem} exited with {code}"

    def output(self) -> str:
        return self.log.read_text(errors="replace")


class Machine:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: list[Process] = []
        self.began = time.monotonic()
        self.ports_lock = threading.Lock()

    def close(self) -> None:
        for process in reversed(self.processes):
            process.kill()

    def free_port(self) -> int:
        with self.ports_lock:
            return free_port()

    def free_address(self) -> str:
        return f"127.0.0.1:{self.free_port()}"

    def start(self, name: str, command: Sequence[str | Path], **variables: str) -> Process:
        process = Process(command, self.directory / f"{name}.log", variables)
        self.processes.append(process)
        return process

    def start_java(self, name: str, peer: str, *arguments: str | Path, **variables: str) -> Process:
        """Starts a JVM on the jars and classes that tests/setup has made of tests/interop/PEER."""
        class_path = f"{PEERS / peer}/build/classes:{PEERS / peer}/lib/*"
        return self.start(name, [*JAVA, "-cp", class_path, *arguments], **variables)

    def run(self, command: Sequence[str | Path]) -> str:
        """The output of a command that must succeed."""
        done = subprocess.run(
            command, cwd=self.directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=DEADLINE_SECONDS
        )
        assert done.returncode == 0, f"{command} exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def write_properties(self, name: str, properties: Mapping[str, object]) -> Path:
        """Adds properties to a file, which need not exist."""
        path = self.directory / name
        with path.open("a") as file:
            file.writelines(f"{key}={value}\n" for key, value in properties.items())
        return path

    def say(self, what: str) -> None:
        # One write keeps the lines of several threads apart.
        print(f"{time.monotonic() - self.began:5.0f} s  {what}\n", end="", flush=True)

    def check_running(self) -> None:
        for process in self.processes:
            assert not process.should_run or process.child.poll() is None, f"{process.log.stem} has ended"

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Fails at the deadline, or as soon as a process has ended by itself."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not condition():
            self.check_running()
            assert time.monotonic() < deadline, f"timeout: {what}"
            time.sleep(0.5)
        self.say(what)


def http(address: str, path: str, method: str = "GET", body: str | None = None) -> tuple[int | None, str]:
    """The status and the body of the response. The status is None if there was no response."""
    data = None if body is None else body.encode()
    request = urllib.request.Request(f"http://{address}{path}", data, {"Content-Type": "application/json"}, method=method)
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with without_proxy.open(request, timeout=100) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return None, str(error)
