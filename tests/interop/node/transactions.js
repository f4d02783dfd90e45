// The three transactions of tests/e2e/partition_transactions/clients_with_peers.rs, with kafkajs.
//   node transactions.js BOOTSTRAP
const assert = require("assert");
const { Kafka, logLevel } = require("kafkajs");

const kafka = new Kafka({ brokers: [process.argv[2]], logLevel: logLevel.NOTHING, connectionTimeout: 30000 });

async function read() {
  const consumer = kafka.consumer({ groupId: "copy", readUncommitted: false });
  await consumer.connect();
  await consumer.subscribe({ topics: ["in"], fromBeginning: true });
  const records = [];
  return new Promise((resolve) => {
    const eachMessage = async ({ message }) => {
      records.push(message);
      if (message.value.toString() === "last") resolve(records);
    };
    consumer.run({ autoCommit: false, eachMessage });
  });
}

async function start() {
  const producer = kafka.producer({ transactionalId: "copier", idempotent: true, maxInFlightRequests: 1 });
  await producer.connect();
  return producer;
}

async function main() {
  const records = await read();
  const producer = await start();
  const copy = async (offset) => {
    const transaction = await producer.transaction();
    await transaction.send({ topic: "out", messages: records.map(({ value }) => ({ value })) });
    const partitions = [{ partition: 0, offset: String(offset) }];
    await transaction.sendOffsets({ consumerGroupId: "copy", topics: [{ topic: "in", partitions }] });
    return transaction;
  };
  await (await copy(Number(records.at(-1).offset) + 1)).commit();
  await (await copy(1)).abort();
  const fenced = await copy(2);
  await (await start()).transaction();
  await assert.rejects(fenced.commit(), { type: "INVALID_PRODUCER_EPOCH" });
  process.exit(0);
}

setTimeout(() => assert.fail("timed out"), 120000);
main();
