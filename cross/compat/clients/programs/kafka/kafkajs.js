// Test program for KafkaJS. Its arguments, input and output: see cross/compat/clients/kafkatools/doc.go.
const { CompressionTypes, Kafka, logLevel } = require('kafkajs');
const readline = require('readline');
const [mode, bootstrap, topic, groupId] = process.argv.slice(2);

const kafka = new Kafka({ brokers: bootstrap.split(','), logLevel: logLevel.NOTHING, retry: { retries: 100, maxRetryTime: 1000 } });

async function list() {
  const admin = kafka.admin();
  await admin.connect();
  console.log((await admin.listTopics()).join('\n'));
  await admin.disconnect();
}

async function produce() {
  const producer = kafka.producer();
  await producer.connect();
  for await (const value of readline.createInterface({ input: process.stdin })) {
    await producer.send({ topic, acks: -1, compression: CompressionTypes.GZIP, messages: [{ value }] });
  }
  await producer.disconnect();
}

async function consume() {
  // It looks for another coordinator only after a restart, and then its group waits for the end of the old session.
  const consumer = kafka.consumer({ groupId, sessionTimeout: 10000, retry: { retries: 0 } });
  process.on('SIGTERM', () => consumer.disconnect().then(() => process.exit())); // commits
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({
    eachMessage: async ({ partition, message }) => console.log(partition, message.offset, message.value.toString()),
  });
}

({ list, produce, consume })[mode]().catch((error) => {
  console.error(error);
  process.exit(1);
});
