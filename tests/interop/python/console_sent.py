"""Reads what tests/e2e/console/sending.rs has sent, with Confluent's deserializers: SCHEMA_REGISTRY_URL BOOTSTRAP."""

import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format

ORDER = {"id": 9007199254740993, "note": "Köln"}
SHOP_PROTO = """name: "shop.proto" package: "shop" syntax: "proto3"
message_type {
  name: "Cart"
  nested_type {
    name: "Order"
    field { name: "id" number: 1 type: TYPE_INT64 label: LABEL_OPTIONAL }
    field { name: "note" number: 2 type: TYPE_STRING label: LABEL_OPTIONAL }
  }
}"""


def order_class() -> type:
    pool = descriptor_pool.Default()
    pool.AddSerializedFile(text_format.Parse(SHOP_PROTO, descriptor_pb2.FileDescriptorProto()).SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Cart.Order"))


def main(url: str, bootstrap: str) -> None:
    registry = SchemaRegistryClient({"url": url})
    order = order_class()
    formats = [
        ("avro", AvroDeserializer(registry), ORDER),
        ("json", JSONDeserializer(None, schema_registry_client=registry), ORDER),
        ("protobuf", ProtobufDeserializer(order, schema_registry_client=registry), order(**ORDER)),
    ]

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "fetch.wait.max.ms": 10})
    for topic, deserializer, expected in formats:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        message = consumer.poll(60)
        key = AvroDeserializer(registry)(message.key(), SerializationContext(topic, MessageField.KEY))
        value = deserializer(message.value(), SerializationContext(topic, MessageField.VALUE))
        assert (key, value) == ("k1", expected), (topic, key, value)

    consumer.close()
    print(f"read {len(formats)} records")


if __name__ == "__main__":
    main(*sys.argv[1:])
