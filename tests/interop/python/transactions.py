"""The three transactions of tests/e2e/partition_transactions/clients_with_peers.rs.

    transactions.py confluent|aiokafka BOOTSTRAP
"""

import asyncio
import signal
import sys

client, bootstrap = sys.argv[1:]


def confluent():
    from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "copy", "auto.offset.reset": "earliest",
                         "enable.auto.commit": False, "isolation.level": "read_committed"})
    consumer.subscribe(["in"])
    records = [consumer.poll()]
    while records[-1].value() != b"last":
        records.append(consumer.poll())

    def start():
        started = Producer({"bootstrap.servers": bootstrap, "transactional.id": "copier"})
        started.init_transactions()
        return started

    def copy(offset):
        producer.begin_transaction()
        for record in records:
            producer.produce("out", record.value())
        producer.flush()
        producer.send_offsets_to_transaction([TopicPartition("in", 0, offset)], consumer.consumer_group_metadata())

    producer = start()
    copy(records[-1].offset() + 1)
    producer.commit_transaction()
    copy(1)
    producer.abort_transaction()
    copy(2)
    start()
    try:
        producer.commit_transaction()
        sys.exit("a fenced producer committed")
    except KafkaException as error:
        assert error.args[0].code() == KafkaError._FENCED, error
    consumer.close()


async def aiokafka():
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
    from aiokafka.errors import ProducerFenced

    async def copy(offset):
        await producer.begin_transaction()
        for record in records:
            await producer.send_and_wait("out", record.value)
        await producer.send_offsets_to_transaction({TopicPartition("in", 0): offset}, "copy")

    consumer = AIOKafkaConsumer("in", bootstrap_servers=bootstrap, group_id="copy", auto_offset_reset="earliest",
                                enable_auto_commit=False, isolation_level="read_committed")
    producer, successor = (AIOKafkaProducer(bootstrap_servers=bootstrap, transactional_id="copier") for _ in range(2))
    async with consumer, producer:
        records = [await consumer.getone()]
        while records[-1].value != b"last":
            records.append(await consumer.getone())
        await copy(records[-1].offset + 1)
        await producer.commit_transaction()
        await copy(1)
        await producer.abort_transaction()
        await copy(2)
        async with successor:
            try:
                await producer.commit_transaction()
                sys.exit("a fenced producer committed")
            except ProducerFenced:
                pass


signal.alarm(120)
if client == "confluent":
    confluent()
else:
    asyncio.run(aiokafka())
