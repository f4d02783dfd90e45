"""Kafka's Java client, whose defaults differ from librdkafka's."""

from pathlib import Path

from application import Application
from deployment import Deployment
from feed import Feed
from machine import Process


class PrintedRecords:
    """The records that Consumers.java has printed for one group."""

    def __init__(self, process: Process, group: str) -> None:
        self.process = process
        self.group = group

    @property
    def received(self) -> set[int]:
        whole_lines = self.process.output().split("\n")[:-1]
        return {int(line.split()[1]) for line in whole_lines if line.startswith(f"{self.group} ")}


class JavaConsumers(Application):
    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("returns")
        self.feed = Feed(deployment, deployment.create_owner("returns"), "returns")

        source = Path(__file__).with_name("Consumers.java")
        process = deployment.machine.start_java("java-consumers", "java", source, "returns.properties")
        self.groups = [PrintedRecords(process, f"returns-{habit}") for habit in ("auto-commit", "kip-848", "offset-map")]

        for group in self.groups:
            self.feed.start(group)

    def finish(self) -> None:
        self.feed.finish(*([group] for group in self.groups))
