// Consumers with kafkajs's usual loop, for tests/e2e/groups/pause_judge/consumers.rs, which describes the input and output.
//   node consumers.js BOOTSTRAP
const readline = require("node:readline");
const { Kafka, logLevel } = require("kafkajs");

const running = new Map();

async function start(name, topic, policy) {
  const kafka = new Kafka({ clientId: name, brokers: [process.argv[2]], logLevel: logLevel.NOTHING });
  const consumer = kafka.consumer({ groupId: topic, heartbeatInterval: 300, maxWaitTimeInMs: 500, metadataMaxAge: 2000 });
  running.set(name, consumer);
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    if (!payload.restart) console.log(name, "died", payload.error.message);
  });

  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: policy === "Earliest" });
  await consumer.run({ eachMessage: async ({ partition, message }) => console.log(`${name} ${partition} ${message.offset}`) });
}

const input = readline.createInterface({ input: process.stdin });
input.on("close", () => process.exit(0));
input.on("line", (line) => {
  const [name, topic, , , policy] = line.split(" ");
  const done = topic ? start(name, topic, policy) : running.get(name).disconnect();
  done.catch((error) => console.log(name, "died", error.message));
});
