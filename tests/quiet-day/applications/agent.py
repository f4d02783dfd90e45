"""An agent that ships rotating logs."""

from application import Application
from cluster import BINARY
from confluent_kafka import Message
from consumers import FROM_EARLIEST, Member
from deployment import Deployment

from . import rotators

# As in docs/guides/kubernetes.md, the first input is for a program that this machine doesn't happen to run.
CONFIG = """\
client-config = "agent.properties"
topic = "logs"
http-listen = "{address}"

[[files]]
paths = ["{directory}/shop-*.log"]

[[files]]
paths = ["{directory}/*.log"]
"""


class LineReader(Member):
    def handle(self, record: Message) -> None:
        self.received.add(int(record.value().split()[0]))


class Agent(Application):
    """Each log gets a numbered line each second. The agent is restarted after the servers."""

    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("logs")
        deployment.create_user("agent", "--produce", "logs")
        self.deployment = deployment
        self.reader = LineReader(deployment, deployment.create_owner("logs") | FROM_EARLIEST | {"group.id": "logs"}, "logs")

        self.directory = deployment.directory / "logs"
        self.directory.mkdir(mode=0o755)
        self.logs = [
            rotators.logrotate(deployment, self.directory / "renamed.log", "create", "compress", "delaycompress"),
            rotators.logrotate(deployment, self.directory / "truncated.log", "copytruncate"),
            rotators.python_logging(self.directory / "python.log"),
            rotators.log4j(deployment, self.directory),
        ]
        self.count = 0

        address = deployment.machine.free_address()
        deployment.agent_addresses.append(address)
        (deployment.directory / "agent.toml").write_text(CONFIG.format(address=address, directory=self.directory))
        self.agent = deployment.machine.start("agent", [BINARY, "agent", "--config", "agent.toml"])

        self.write_lines()
        self.await_lines()
        self.loop = deployment.repeat(self.write_lines, pause_seconds=1)

    def write_lines(self) -> None:
        for log in self.logs:
            log(f"{self.count} INFO request finished method=GET status=200 route=/api/orders/{self.count} client=shop-web")
            self.count += 1

    def await_lines(self) -> None:
        due = set(range(self.count))
        self.deployment.wait_until(f"the agent has shipped {len(due)} lines", lambda: due <= self.reader.received)

    def after_restarts(self) -> None:
        self.agent.stop()
        self.agent.start()

    def finish(self) -> None:
        self.loop.stop()
        self.await_lines()

        for name in "renamed", "truncated", "python", "log4j":
            assert len(list(self.directory.glob(f"{name}*"))) > 1, f"{name}.log was never rotated"
