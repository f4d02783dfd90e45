// kafkajs' client of schema registries in three formats: SCHEMA_REGISTRY_URL BOOTSTRAP.
const assert = require("node:assert");
const { SchemaRegistry, SchemaType } = require("@kafkajs/confluent-schema-registry");
const { Kafka, logLevel } = require("kafkajs");

const [host, bootstrap] = process.argv.slice(2);
const avro = { type: "record", namespace: "people", name: "Person", fields: [{ name: "name", type: "string" }] };
const schemas = [
  [SchemaType.AVRO, JSON.stringify(avro)],
  [SchemaType.JSON, JSON.stringify({ type: "object", properties: { name: { type: "string" } } })],
  [SchemaType.PROTOBUF, 'syntax = "proto3";\npackage people;\nmessage Person { string name = 1; }\n'],
];

async function main() {
  const producer = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING }).producer();
  await producer.connect();
  for (const [type, schema] of schemas) {
    const [writer, reader, subject] = [new SchemaRegistry({ host }), new SchemaRegistry({ host }), `people-${type}`];
    const { id } = await writer.register({ type, schema }, { subject });
    assert.equal(await reader.getLatestSchemaId(subject), id);
    assert.equal(await reader.getRegistryId(subject, 1), id);
    assert.equal(await reader.getRegistryIdBySchema(subject, { type, schema }), id);
    const value = await writer.encode(id, { name: "Ada" });
    assert.equal((await new SchemaRegistry({ host }).decode(value)).name, "Ada");
    await producer.send({ topic: "people", messages: [{ value }] });
  }
  await producer.disconnect();
  console.log("all is well");
}

main();
