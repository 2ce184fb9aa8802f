// Test program for Node-RED, with a flow of its MQTT nodes. Its input and output: see doc.go.
const fs = require('fs');
const http = require('http');
const os = require('os');
const path = require('path');
const RED = require('node-red');
const [publishPort, subscribePort, version, topic] = process.argv.slice(2);

const broker = (id, port, clientid) => ({
  id, type: 'mqtt-broker', broker: '127.0.0.1', port, clientid, protocolVersion: version, autoConnect: true,
  usetls: false, keepalive: '5', cleansession: false, sessionExpiry: '3600',
});
const flow = [
  { id: 'tab', type: 'tab' },
  broker('publish-to', publishPort, topic),
  broker('subscribe-at', subscribePort, topic + '-subscriber'),
  { id: 'out', z: 'tab', type: 'mqtt out', topic, broker: 'publish-to', wires: [] },
  { id: 'in', z: 'tab', type: 'mqtt in', topic, qos: '2', datatype: 'utf8', broker: 'subscribe-at', inputs: 0, wires: [['print']] },
  { id: 'print', z: 'tab', type: 'function', func: 'global.get("receive")(msg.payload);', outputs: 0, wires: [] },
];

let isSubscribed = false;
function receive(payload) {
  if (payload !== 'hello') {
    console.log('got ' + payload);
  } else if (!isSubscribed) {
    isSubscribed = true;
    console.log('subscribed');
  }
}

const userDir = fs.mkdtempSync(path.join(os.tmpdir(), 'node-red-'));
fs.writeFileSync(path.join(userDir, 'flows.json'), JSON.stringify(flow));
RED.init(http.createServer(), {
  userDir, flowFile: 'flows.json', httpAdminRoot: false, httpNodeRoot: false, credentialSecret: false,
  mqttReconnectTime: 1000, functionGlobalContext: { receive }, logging: { console: { level: 'error' } },
});

// The node "mqtt out" completes a message when it is acknowledged.
RED.hooks.add('onComplete', ({ msg, error, node }) => {
  if (node.id === 'out' && msg.payload !== 'hello') {
    console.log(error ? `rejected ${msg.payload} ${error.message}` : 'acked ' + msg.payload);
  }
});

RED.start().then(() => {
  const out = () => RED.nodes.getNode('out');
  const greet = setInterval(() => {
    if (isSubscribed) clearInterval(greet);
    else if (out()) out().receive({ payload: 'hello', qos: 1 });
  }, 500);
  require('readline').createInterface({ input: process.stdin }).on('line', (line) => {
    const [qos, payload] = line.split(' ');
    if (!RED.nodes.getNode('publish-to').connected) { // without a connection, the node "mqtt out" drops messages without an error
      console.log(`rejected ${payload} Node-RED is not connected`);
      return;
    }
    out().receive({ payload, qos: +qos });
    console.log('accepted ' + payload);
  });
});
