"""Records that move between clusters: docs/guides/mirror.md, and docs/guides/moving.md with a real Kafka."""

from collections.abc import Callable

from hosts import eventually
from reader import Reader

from stories.zookeeper import JAVA

SERVER_PROPERTIES = """process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://127.0.0.1:9093
advertised.listeners=PLAINTEXT://kafka:9092
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:9093
log.dirs=/var/lib/kafka
offsets.topic.replication.factor=1
"""


def start_on(reader: Reader, name: str) -> Callable[[], None]:
    def start() -> None:
        reader.application.start({"bootstrap.servers": name})
        reader.application.await_progress()

    return start


def mirror(reader: Reader) -> None:
    reader.run("live,analysis", "loggos serve --listen 0.0.0.0:9092")
    reader.check()
    reader.read("mirror.md", on="analysis")

    stop = reader.application.stop
    cut_over = {"# The producers stop.": stop, "# The producers start on analysis.": start_on(reader, "analysis")}
    reader.read("mirror.md#move-producers-to-the-copy", events=cut_over)
    fail_back = {"# The producers stop.": stop, "# The producers start on live.": start_on(reader, "live")}
    reader.read("mirror.md#fail-back", events=fail_back)


def secured_mirror(reader: Reader) -> None:
    reader.user_flags = ""
    reader.run("live,analysis", "loggos serve --secure --listen 0.0.0.0:9092")
    reader.check()
    reader.read("mirror.md#secured-clusters")

    reader.application.stop()

    def is_copied() -> bool:
        code, records = reader.host("analysis").run("loggos consume orders --stop-at-end")
        return code == 0 and len(records.split()) == len(reader.application.records)

    eventually("the copy has every record", is_copied)


def start_kafka(reader: Reader) -> None:
    """Starts a Kafka on the host `kafka`, with the application's traffic."""
    java = f"{JAVA} -Xmx512m -cp '{reader.peers}/kafka-4.4.0/lib/*'"
    kafka = reader.host("kafka")
    (kafka.disk / "server.properties").write_text(SERVER_PROPERTIES)
    kafka.must(f"{java} kafka.tools.StorageTool format -t AAAAAAAAQACAAAAAAAAAAQ -c server.properties")
    kafka.must(f"{java} kafka.Kafka server.properties &")

    eventually("Kafka is up", lambda: kafka.succeeds("loggos topic list"))
    kafka.must("loggos topic create orders --partitions 3")
    start_on(reader, "kafka")()


def migrate(reader: Reader) -> None:
    reader.run("loggos", "loggos serve --listen 0.0.0.0:9092")
    start_kafka(reader)

    stop = {"# The applications stop.": reader.application.stop}
    start = {"# The applications start with the new address.": start_on(reader, "loggos")}
    reader.read("moving.md#move-a-running-cluster-loggos-migrate", on="loggos", events=stop | start)
    start = {"# The applications start with Kafka's address.": start_on(reader, "kafka")}
    reader.read("moving.md#roll-back", on="loggos", events=stop | start)


def import_kafka(reader: Reader) -> None:
    start_kafka(reader)
    stop = {"# stop Kafka cleanly": lambda: reader.run("kafka", "kill $!; wait")}
    reader.read("moving.md#import-kafkas-directories", on="kafka", events=stop)
