import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.logging.LogManager;
import org.eclipse.paho.mqttv5.client.DisconnectedBufferOptions;
import org.eclipse.paho.mqttv5.client.MqttActionListener;
import org.eclipse.paho.mqttv5.client.IMqttToken;
import org.eclipse.paho.mqttv5.client.MqttAsyncClient;
import org.eclipse.paho.mqttv5.client.MqttCallback;
import org.eclipse.paho.mqttv5.client.MqttConnectionOptions;
import org.eclipse.paho.mqttv5.client.MqttDisconnectResponse;
import org.eclipse.paho.mqttv5.client.persist.MemoryPersistence;
import org.eclipse.paho.mqttv5.common.MqttException;
import org.eclipse.paho.mqttv5.common.MqttMessage;
import org.eclipse.paho.mqttv5.common.packet.MqttProperties;

/** Test program for Eclipse paho for Java with MQTT 5. Its input and output: see doc.go. */
class PahoV5 {
    public static void main(String[] args) throws Exception {
        String topic = args[3];
        LogManager.getLogManager().reset(); // it logs each packet
        MqttAsyncClient subscriber = connect(topic + "-subscriber", args[1]);
        subscriber.subscribe(topic, 2).waitForCompletion();
        MqttAsyncClient publisher = connect(topic, args[0]);
        System.out.println("subscribed");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String reading = line.substring(2);
            try {
                publisher.publish(topic, reading.getBytes(), line.charAt(0) - '0', false, null, new MqttActionListener() {
                    public void onSuccess(IMqttToken token) {
                        System.out.println("acked " + reading);
                    }

                    public void onFailure(IMqttToken token, Throwable error) {
                        System.out.println("rejected " + reading + " " + error);
                    }
                });
                System.out.println("accepted " + reading);
            } catch (Exception error) {
                System.out.println("rejected " + reading + " " + error);
            }
        }
    }

    static MqttAsyncClient connect(String id, String port) throws Exception {
        MqttAsyncClient client = new MqttAsyncClient("tcp://127.0.0.1:" + port, id, new MemoryPersistence());
        client.setCallback(new PrintReadings());
        DisconnectedBufferOptions buffer = new DisconnectedBufferOptions();
        buffer.setBufferEnabled(true);
        client.setBufferOpts(buffer);
        MqttConnectionOptions options = new MqttConnectionOptions();
        options.setCleanStart(false);
        options.setSessionExpiryInterval(3600L);
        options.setKeepAliveInterval(5);
        options.setConnectionTimeout(5);
        options.setAutomaticReconnect(true);
        options.setAutomaticReconnectDelay(1, 1);
        client.connect(options).waitForCompletion();
        return client;
    }

    static class PrintReadings implements MqttCallback {
        public void messageArrived(String topic, MqttMessage message) {
            System.out.println("got " + new String(message.getPayload()));
        }

        public void disconnected(MqttDisconnectResponse response) {}
        public void mqttErrorOccurred(MqttException error) {}
        public void deliveryComplete(IMqttToken token) {}
        public void connectComplete(boolean again, String address) {}
        public void authPacketArrived(int reason, MqttProperties properties) {}
    }
}
