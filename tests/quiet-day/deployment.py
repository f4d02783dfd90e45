"""Three secured servers with a tier, on their defaults, and what operators and applications do with them."""

import subprocess
import threading
import traceback
from collections.abc import Callable
from pathlib import Path

from cluster import BINARY, LoopbackServer, start_cluster
from load_balancer import LoadBalancer
from machine import DEADLINE_SECONDS, Machine, Process

ClientConfig = dict[str, object]


class Loop:
    """Calls a step again and again in a thread of its own, until the loop is stopped or the step fails."""

    def __init__(self, step: Callable[[], object], pause_seconds: float) -> None:
        self.step = step
        self.pause_seconds = pause_seconds
        self.failure: str | None = None
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        try:
            while not self.stopped.wait(self.pause_seconds):
                self.step()
        except Exception:
            self.failure = traceback.format_exc()

    def stop(self) -> None:
        self.stopped.set()
        self.thread.join(DEADLINE_SECONDS)
        assert not self.thread.is_alive(), f"{self.step} hangs"


class Deployment:
    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.directory = machine.directory
        self.loops: list[Loop] = []
        # Prometheus scrapes the agents that have added their HTTP addresses here.
        self.agent_addresses: list[str] = []

        self.load_balancer = LoadBalancer(machine)
        flags = ["--tier", str(self.directory / "tier")]
        self.cluster = start_cluster(machine, is_secure=True, flags=flags, listener_flags=self.load_balancer.add_broker)

    def try_loggos(self, *words: str | Path, on: LoopbackServer | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command as the administrator of a server, by default of the first."""
        server = on or self.cluster.servers[0]
        command = [BINARY, *words, "--data-dir", server.data_directory, "--bootstrap", server.kafka_address]
        return subprocess.run(
            command, cwd=self.directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=DEADLINE_SECONDS
        )

    def loggos(self, *words: str | Path, on: LoopbackServer | None = None) -> str:
        """The output of an administrator's command that must succeed."""
        done = self.try_loggos(*words, on=on)
        assert done.returncode == 0, f"loggos {words} exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def create_topic(self, name: str, *flags: str, partitions: int = 3, on: LoopbackServer | None = None) -> None:
        self.loggos("topic", "create", name, "--partitions", str(partitions), *flags, on=on)

    def create_user(self, name: str, *rights: str, on: LoopbackServer | None = None) -> ClientConfig:
        """Returns librdkafka's config. Java and Loggos' programs take the file NAME.properties."""
        self.loggos("user", "create", name, *rights, "--for", "java,librdkafka", on=on)

        lines = (self.directory / f"{name}.conf").read_text().splitlines()
        login = dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))
        # Clients report each restart on stderr, which would bury the run's own output.
        return {**login, "log_level": 0}

    def create_owner(self, topic: str, *rights: str, on: LoopbackServer | None = None) -> ClientConfig:
        """Creates the user of an application whose topics and groups begin with this name."""
        prefix = f"{topic}*"
        return self.create_user(topic, "--produce", prefix, "--consume", prefix, "--group", prefix, *rights, on=on)

    def repeat(self, step: Callable[[], object], pause_seconds: float = 0) -> Loop:
        """A failure of the step fails the run."""
        loop = Loop(step, pause_seconds)
        self.loops.append(loop)
        return loop

    def loggos_processes(self) -> list[Process]:
        """All servers, agents and mirrors."""
        return [process for process in self.machine.processes if process.command[0] == BINARY]

    def check_running(self) -> None:
        self.machine.check_running()
        for loop in self.loops:
            assert loop.failure is None, f"an application has failed: {loop.failure}"

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        def holds() -> object:
            self.check_running()
            return condition()

        self.machine.wait_until(what, holds)

    def restart_servers_in_turn(self) -> None:
        """The rolling restart of docs/guides/procedures.md."""
        for server in self.cluster.servers:
            self.await_health(server, "--can-stop")
            server.process.stop()
            server.process.start()
            self.await_health(server, "--in-sync")

    def await_health(self, server: LoopbackServer, question: str) -> None:
        def succeeds() -> bool:
            command = [BINARY, "health", question, "--http", server.http_address]
            return subprocess.run(command, capture_output=True, timeout=DEADLINE_SECONDS).returncode == 0

        self.wait_until(f"{server.name} passes `health {question}`", succeeds)

    def check_backup(self) -> None:
        self.loggos("tier", "snapshot")
        self.loggos("tier", "verify")
