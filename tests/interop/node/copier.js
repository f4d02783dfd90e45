// A copier of tests/e2e/chaos/transactional_copy.rs, with kafkajs. It runs until its input is closed.
// kafkajs sends offsets without a member, so it must be alone in its group.
//   node copier.js BOOTSTRAP INPUT OUTPUT GROUP
const { Kafka, logLevel } = require("kafkajs");

const [bootstrap, input, output, groupId] = process.argv.slice(2);
const kafka = new Kafka({ brokers: bootstrap.split(","), logLevel: logLevel.NOTHING, requestTimeout: 15000 });

async function copy(producer, { topic, partition, messages }, commit) {
  const transaction = await producer.transaction();
  // One partition per send: when kafkajs retries, it drops the records that have moved to a broker which has already responded.
  const copies = messages.map(({ value }) => ({ partition, key: value, value: commit ? "kafkajs" : "aborted" }));
  await transaction.send({ topic: output, messages: copies });
  const partitions = [{ partition, offset: String(Number(messages.at(-1).offset) + 1) }];
  await transaction.sendOffsets({ consumerGroupId: groupId, topics: [{ topic, partitions }] });
  await (commit ? transaction.commit() : transaction.abort());
}

async function main() {
  const producer = kafka.producer({ transactionalId: "kafkajs", maxInFlightRequests: 1, transactionTimeout: 15000 });
  await producer.connect();
  // This ends the last process's transaction, before the consumer fetches its offsets.
  await (await producer.transaction()).abort();
  const consumer = kafka.consumer({ groupId, sessionTimeout: 10000, rebalanceTimeout: 10000, maxWaitTimeInMs: 100 });
  consumer.on(consumer.events.CRASH, ({ payload }) => fail(payload.error));
  await consumer.connect();
  await consumer.subscribe({ topics: [input], fromBeginning: true });
  const eachBatch = async ({ batch }) => {
    if (Math.random() < 0.2) await copy(producer, batch, false).catch(fail);
    await copy(producer, batch, true).catch(fail);
  };
  await consumer.run({ autoCommit: false, eachBatch });
}

function fail(error) {
  console.error(`copier kafkajs exits: ${error}`);
  process.exit(1);
}

process.stdin.on("end", () => process.exit(0)).resume();
main().catch(fail);
