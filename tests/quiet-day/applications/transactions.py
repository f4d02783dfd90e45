"""An exactly-once pipeline."""

import collections
import time

from application import Application
from confluent_kafka import OFFSET_BEGINNING, KafkaError, KafkaException, Message, Producer, TopicPartition
from consumers import FROM_EARLIEST, MANUAL_COMMITS, Member
from deployment import ClientConfig, Deployment
from feed import Feed
from machine import DEADLINE_SECONDS

OUTPUT_TOPIC = "payments-booked"
# The application aborts each transaction with such a number, as it would after a failed call to its bank.
ABORT_INTERVAL = 10
COORDINATOR_MOVES = {KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError.COORDINATOR_LOAD_IN_PROGRESS}
RETRY_SECONDS = 0.1


class Copier(Member):
    """Copies each poll's records, and commits their offsets, in one transaction."""

    def __init__(self, deployment: Deployment, config: ClientConfig) -> None:
        self.transactions = 0
        self.producer = Producer(config | {"transactional.id": "payments"})
        self.producer.init_transactions(DEADLINE_SECONDS)
        super().__init__(deployment, config | MANUAL_COMMITS | FROM_EARLIEST | {"group.id": "payments"}, "payments")

    def after_poll(self, records: list[Message]) -> None:
        if not records:
            return

        self.transactions += 1
        self.producer.begin_transaction()
        try:
            self.copy(records)
            if self.transactions % ABORT_INTERVAL == 0:
                self.abort()
            else:
                self.producer.commit_transaction()
        except KafkaException as failure:
            if not failure.args[0].txn_requires_abort():
                raise
            self.abort()

    def copy(self, records: list[Message]) -> None:
        for record in records:
            self.producer.produce(OUTPUT_TOPIC, record.value(), record.key())
        self.producer.flush()

        positions = self.consumer.position(self.consumer.assignment())
        self.producer.send_offsets_to_transaction(positions, self.consumer.consumer_group_metadata())

    def abort(self) -> None:
        self.producer.abort_transaction()

        for committed in self.fetch_committed():
            if committed.offset < 0:
                committed.offset = OFFSET_BEGINNING
            self.consumer.seek(committed)

    def fetch_committed(self) -> list[TopicPartition]:
        """librdkafka leaves the retry to the application while a restart moves the group's coordinator."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            try:
                return self.consumer.committed(self.consumer.assignment(), DEADLINE_SECONDS)
            except KafkaException as failure:
                if failure.args[0].code() not in COORDINATOR_MOVES or time.monotonic() > deadline:
                    raise
            time.sleep(RETRY_SECONDS)


class Auditor(Member):
    """Counts how often each committed record arrives. A rebalance can deliver an offset again, which is no duplicate."""

    def __init__(self, deployment: Deployment, config: ClientConfig) -> None:
        self.places: dict[int, set[tuple[int, int]]] = collections.defaultdict(set)
        super().__init__(deployment, config | FROM_EARLIEST | {"group.id": "payments-audit"}, OUTPUT_TOPIC)

    def handle(self, record: Message) -> None:
        self.places[int(record.value())].add((record.partition(), record.offset()))
        super().handle(record)


class ExactlyOnce(Application):
    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("payments")
        deployment.create_topic(OUTPUT_TOPIC)
        config = deployment.create_owner("payments", "--transactional-id", "payments")

        # A producer without idempotence may write a record twice over a restart.
        self.feed = Feed(deployment, config | {"enable.idempotence": True}, "payments")
        self.copier = Copier(deployment, config)
        self.auditor = Auditor(deployment, config)

        self.feed.flow()
        deployment.wait_until("a transaction is committed", lambda: self.auditor.received)

    def finish(self) -> None:
        self.feed.finish([self.auditor])

        assert self.copier.transactions > ABORT_INTERVAL, "no transaction was aborted"
        repeated = [number for number, places in self.auditor.places.items() if len(places) > 1]
        assert not repeated, f"these payments were booked twice: {repeated}"
