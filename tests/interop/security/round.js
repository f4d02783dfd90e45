// kafkajs with each librdkafka config file: writes its name to "orders", reads it back in a group, and prints
// "FILE: ok" or "FILE: ERROR".
const fs = require('fs');
const { Kafka, logLevel } = require('kafkajs');

async function round(file) {
  const config = Object.fromEntries(fs.readFileSync(file, 'utf8').split('\n').map((line) => line.split('=')));
  const protocol = config['security.protocol'];
  const sasl = { mechanism: config['sasl.mechanism'], username: config['sasl.username'], password: config['sasl.password'] };
  const kafka = new Kafka({
    brokers: [config['bootstrap.servers']],
    ssl: protocol.endsWith('SSL') && { ca: fs.readFileSync(config['ssl.ca.location']) },
    sasl: protocol.startsWith('SASL') ? sasl : undefined,
    connectionTimeout: 30000,
    retry: { retries: 1 },
    logLevel: logLevel.NOTHING,
  });
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic: 'orders', messages: [{ value: file }] });
  const consumer = kafka.consumer({ groupId: `app-${file}`, retry: { retries: 10 } });
  await consumer.connect();
  await consumer.subscribe({ topic: 'orders', fromBeginning: true });
  await new Promise((found) => consumer.run({ eachMessage: async ({ message }) => `${message.value}` === file && found() }));
}

(async () => {
  for (const file of process.argv.slice(2)) {
    console.log(`${file}: ${await round(file).then(() => 'ok', String)}`);
  }
  process.exit();
})();
