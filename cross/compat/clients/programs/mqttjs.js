// Test program for MQTT.js. Its input and output: see doc.go.
const mqtt = require('mqtt');
const readline = require('readline');
const [publishPort, subscribePort, version, topic] = process.argv.slice(2);

function connect(clientId, port) {
  const client = mqtt.connect({
    host: '127.0.0.1', port: +port, clientId, protocolVersion: +version, clean: false,
    properties: version === '5' ? { sessionExpiryInterval: 3600 } : undefined,
    keepalive: 5, reconnectPeriod: 1000, connectTimeout: 5000,
  });
  client.on('error', () => {});
  return client;
}

const subscriber = connect(topic + '-subscriber', subscribePort);
subscriber.on('message', (_, payload) => console.log('got ' + payload));
subscriber.subscribe(topic, { qos: 2 }, (error) => console.log(error ? 'failed ' + error.message : 'subscribed'));

const publisher = connect(topic, publishPort);
readline.createInterface({ input: process.stdin }).on('line', (line) => {
  const [qos, reading] = line.split(' ');
  publisher.publish(topic, reading, { qos: +qos }, (error) => {
    console.log(error ? `rejected ${reading} ${error.message}` : 'acked ' + reading);
  });
  console.log('accepted ' + reading);
});
