"""confluent-kafka's ShareConsumer in the round of tests/e2e/queues/real_clients_with_peers.rs.

share_round.py BOOTSTRAP QUEUE DELIVERIES [KEY=VALUE...]
"""

import sys
import time

from confluent_kafka import AcknowledgeType, ShareConsumer

bootstrap, queue, left = sys.argv[1], sys.argv[2], int(sys.argv[3])
config = {"bootstrap.servers": bootstrap, "group.id": queue, "share.acknowledgement.mode": "explicit"}
deadline = time.monotonic() + 120
with ShareConsumer(config | dict(word.split("=", 1) for word in sys.argv[4:])) as consumer:
    consumer.subscribe([queue])
    while left > 0:
        assert time.monotonic() < deadline, f"{left} deliveries are missing"
        for message in consumer.poll(0.2):
            assert message.error() is None, message.error()
            number, count = int(message.value()), message.delivery_count()
            print(number, count)
            left -= 1
            if number % 10 == 1 and count == 1:
                consumer.acknowledge(message, AcknowledgeType.RELEASE)
            else:
                consumer.acknowledge(message, AcknowledgeType.REJECT if number % 10 == 2 else AcknowledgeType.ACCEPT)
        errors = consumer.commit_sync()
        assert not any(errors.values()), errors
