"""A Spring Boot application declares a topic, and copies into it exactly once, in transactions of which some abort."""

from cluster import start_cluster
from machine import Machine
from records import Output, produce_numbers

# Each order is a transaction. A listener that falls behind starves its last partition, since every abort starts over.
ORDERS_PER_SECOND = 2


def run(machine: Machine) -> None:
    cluster = start_cluster(machine)
    cluster.create_topic("orders")

    properties = {
        "spring.kafka.bootstrap-servers": cluster.bootstrap,
        "spring.kafka.producer.transaction-id-prefix": "copier-",
        "spring.kafka.consumer.isolation-level": "read_committed",
        "spring.kafka.consumer.auto-offset-reset": "earliest",
    }
    machine.write_properties("application.properties", properties)
    application = machine.start_java("spring", "spring", "loggos.CopyListener")
    copies = Output(cluster, "copies", produce_numbers(cluster, "orders", ORDERS_PER_SECOND))
    copies.await_progress()

    cluster.fail_over(copies.await_progress)
    copies.finish(is_exactly_once=True)
    assert "the first attempt at order" in application.output(), "no transaction was aborted"
