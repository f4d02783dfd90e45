"""Confluent's serializers in three formats, with references and both framings: SCHEMA_REGISTRY_URL BOOTSTRAP."""

import json
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2

URL, BOOTSTRAP = sys.argv[1:]
PERSON = {"name": "Ada", "home": {"city": "Oslo"}}
ADDRESS_PROTO = """name: "address.proto" package: "people" syntax: "proto3"
message_type { name: "Address" field { name: "city" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL } }"""
# The map's entry and the message before it make the indexes matter.
PERSON_PROTO = """name: "person.proto" package: "people" syntax: "proto3"
dependency: "address.proto" dependency: "google/protobuf/timestamp.proto"
message_type { name: "First" }
message_type {
  name: "Outer"
  field { name: "tags" number: 1 type: TYPE_MESSAGE label: LABEL_REPEATED type_name: ".people.Outer.TagsEntry" }
  nested_type {
    name: "TagsEntry" options { map_entry: true }
    field { name: "key" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL }
    field { name: "value" number: 2 type: TYPE_STRING label: LABEL_OPTIONAL }
  }
  nested_type {
    name: "Person"
    field { name: "name" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL }
    field { name: "home" number: 2 type: TYPE_MESSAGE label: LABEL_OPTIONAL type_name: ".people.Address" }
    field { name: "born" number: 3 type: TYPE_MESSAGE label: LABEL_OPTIONAL type_name: ".google.protobuf.Timestamp" }
  }
}"""


def client():
    """A client with an empty cache."""
    return SchemaRegistryClient({"url": URL})


def referring(kind, name, address, person):
    client().register_schema(f"address-{kind}", Schema(json.dumps(address), kind))
    return Schema(json.dumps(person), kind, [SchemaReference(name, f"address-{kind}", 1)])


def formats():
    """Each format's topic, serializer for a config, deserializer and value."""
    address = {"type": "record", "name": "Address", "fields": [{"name": "city", "type": "string"}]}
    fields = [{"name": "name", "type": "string"}, {"name": "home", "type": "Address"}]
    avro = referring("AVRO", "Address", address, {"type": "record", "name": "Person", "fields": fields})
    yield "avro", lambda conf: AvroSerializer(client(), avro, conf=conf), AvroDeserializer(client()), PERSON

    address = {"type": "object", "properties": {"city": {"type": "string"}}}
    properties = {"name": {"type": "string"}, "home": {"$ref": "address.json"}}
    schema = referring("JSON", "address.json", address, {"title": "Person", "type": "object", "properties": properties})
    deserializer = JSONDeserializer(None, schema_registry_client=client())
    yield "json", lambda conf: JSONSerializer(schema, client(), conf=conf), deserializer, PERSON

    pool = descriptor_pool.Default()
    assert timestamp_pb2.DESCRIPTOR.pool is pool
    for text in (ADDRESS_PROTO, PERSON_PROTO):
        pool.AddSerializedFile(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()).SerializeToString())
    person = message_factory.GetMessageClass(pool.FindMessageTypeByName("people.Outer.Person"))
    deserializer = ProtobufDeserializer(person, schema_registry_client=client())
    yield "protobuf", lambda conf: ProtobufSerializer(person, client(), conf=conf), deserializer, person(**PERSON)


producer = Producer({"bootstrap.servers": BOOTSTRAP})
consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "schemas", "fetch.wait.max.ms": 10})
for topic, serializer, deserializer, value in formats():
    configs = [{}, {"schema.id.serializer": header_schema_id_serializer}, {"auto.register.schemas": False}]
    for conf in configs:
        context = SerializationContext(topic, MessageField.VALUE, [])
        data = serializer(conf)(value, context)
        assert bool(context.headers) == ("schema.id.serializer" in conf)
        producer.produce(topic, data, headers=context.headers, partition=0)
    assert producer.flush(60) == 0
    assert client().get_versions(f"{topic}-value") == [1]
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    for _ in configs:
        message = consumer.poll(60)
        assert deserializer(message.value(), SerializationContext(topic, MessageField.VALUE, message.headers())) == value

try:
    client().register_schema("avro-value", Schema('"int"', "AVRO"))
    sys.exit("an incompatible schema was registered")
except SchemaRegistryError as error:
    assert error.http_status_code == 409, error
assert client().get_latest_version("protobuf-value").schema.references[0].name == "address.proto"
consumer.close()
print("all is well")
