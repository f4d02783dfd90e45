"""A query of Spark Structured Streaming copies a topic. Its Kafka sink writes at least once."""

from cluster import start_cluster
from machine import Machine
from records import Output, produce_numbers

# spark-submit opens these packages of the JDK.
OPENED_PACKAGES = ["java.lang.invoke", "java.nio", "sun.nio.ch", "sun.util.calendar"]


def run(machine: Machine) -> None:
    cluster = start_cluster(machine)
    cluster.create_topic("orders")
    cluster.create_topic("copies")

    flags = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED_PACKAGES]
    flags.append(f"-Djava.io.tmpdir={machine.directory}")
    machine.start_java("spark", "spark", *flags, "loggos.CopyQuery", cluster.bootstrap, SPARK_LOCAL_IP="127.0.0.1")
    copies = Output(cluster, "copies", produce_numbers(cluster, "orders"))
    copies.await_progress()

    cluster.fail_over(copies.await_progress)
    copies.finish(is_exactly_once=False)
