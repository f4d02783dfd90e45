"""A server on a named host and on its default ports, for the `Cluster` of tests/harness."""

from hosts import Host, eventually


class HostServer:
    def __init__(self, host: Host, flags: str) -> None:
        self.host = host
        self.flags = flags
        self.name = host.name
        self.kafka_address = f"{host.name}:9092"
        self.start()

    def start(self) -> None:
        self.host.must(f"loggos serve {self.flags} &")

    def kill(self) -> None:
        self.host.kill()

    def is_ready(self) -> bool:
        return self.host.succeeds("loggos health --in-sync")

    def output(self) -> str:
        return self.host.log.read_text(errors="replace")

    def await_health(self, flag: str) -> None:
        eventually(f"loggos health {flag} on {self.name}", lambda: self.host.succeeds(f"loggos health {flag}"))

    def restart(self) -> None:
        """Restarts the server as a step of a rolling restart."""
        self.await_health("--can-stop")
        self.host.must("kill $! && wait $!")
        self.start()
        self.await_health("--in-sync")
