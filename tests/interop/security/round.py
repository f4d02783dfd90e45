"""With each librdkafka config file: writes its name to "orders" for ROUND_SECONDS, reads it back in a group, and prints
"FILE: ok" or "FILE: ERROR".

usage: round.py confluent|kafka-python|aiokafka FILE...
"""

import asyncio
import base64
import json
import logging
import os
import ssl
import sys
import time
import urllib.request
from pathlib import Path

RECORDS = 1 + 10 * int(os.environ["ROUND_SECONDS"])
PAUSE = 0.1


def confluent(config, name):
    from confluent_kafka import Consumer, KafkaException, Producer

    errors = []
    config["ssl.ca.pem"] = Path(config.pop("ssl.ca.location")).read_text()
    producer = Producer(config | {"error_cb": errors.append, "logger": logging.root})
    transactional = config.pop("transactional.id", None)
    if transactional:
        producer.init_transactions()
        producer.begin_transaction()
    for _ in range(RECORDS):
        producer.produce("orders", name, on_delivery=lambda error, _: error and errors.append(error))
        while producer.flush(PAUSE) and not errors:
            pass
        if errors:
            producer.poll(PAUSE)
            raise KafkaException(errors[0])
        time.sleep(PAUSE)
    if transactional:
        producer.commit_transaction()
    consumer = Consumer(config | {"group.id": f"app-{name}", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    while (record := consumer.poll()).value() != name.encode():
        if record.error():
            raise KafkaException(record.error())
    consumer.close()


def keywords(config):
    """The same settings as kafka-python and aiokafka take them."""
    return {
        "bootstrap_servers": config["bootstrap.servers"],
        "security_protocol": config["security.protocol"],
        "sasl_mechanism": config["sasl.mechanism"],
        "sasl_plain_username": config.get("sasl.username"),
        "sasl_plain_password": config.get("sasl.password"),
        "ssl_context": ssl.create_default_context(cafile=config["ssl.ca.location"]),
    }


def kafka_python(config, name):
    from kafka import KafkaConsumer, KafkaProducer

    producer = KafkaProducer(bootstrap_timeout_ms=10000, **keywords(config))
    producer.send("orders", name.encode()).get()
    producer.close()
    consumer = KafkaConsumer("orders", group_id=f"app-{name}", auto_offset_reset="earliest", **keywords(config))
    next(record for record in consumer if record.value == name.encode())
    consumer.close()


def fetch_token(config):
    client = f"{config['sasl.oauthbearer.client.id']}:{config['sasl.oauthbearer.client.secret']}"
    headers = {"Authorization": "Basic " + base64.b64encode(client.encode()).decode()}
    url = config["sasl.oauthbearer.token.endpoint.url"]
    with urllib.request.urlopen(urllib.request.Request(url, b"grant_type=client_credentials", headers)) as response:
        return json.load(response)["access_token"]


async def aiokafka(config, name):
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
    from aiokafka.abc import AbstractTokenProvider

    class Tokens(AbstractTokenProvider):
        async def token(self):
            return fetch_token(config)

    settings = keywords(config) | {"sasl_oauth_token_provider": Tokens()}
    async with AIOKafkaProducer(**settings) as producer:
        for _ in range(RECORDS):
            await producer.send_and_wait("orders", name.encode())
            await asyncio.sleep(PAUSE)
    async with AIOKafkaConsumer("orders", group_id=f"app-{name}", auto_offset_reset="earliest", **settings) as consumer:
        while (await consumer.getone()).value != name.encode():
            pass


class Log(logging.Handler):
    """Some clients give the reason only in their log."""

    def __init__(self):
        super().__init__(logging.WARNING)
        self.lines = set()

    def emit(self, record):
        self.lines.add(record.getMessage())


CLIENTS = {"confluent": confluent, "kafka-python": kafka_python, "aiokafka": lambda *args: asyncio.run(aiokafka(*args))}
log = Log()
logging.root.addHandler(log)
for file in sys.argv[2:]:
    log.lines.clear()
    lines = Path(file).read_text().splitlines()
    try:
        CLIENTS[sys.argv[1]](dict(line.split("=", 1) for line in lines if "=" in line), file)
        print(f"{file}: ok", flush=True)
    except Exception as error:
        print(f"{file}: {error!r} {log.lines}", flush=True)
