import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.eclipse.paho.client.mqttv3.DisconnectedBufferOptions;
import org.eclipse.paho.client.mqttv3.IMqttActionListener;
import org.eclipse.paho.client.mqttv3.IMqttToken;
import org.eclipse.paho.client.mqttv3.MqttAsyncClient;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.client.mqttv3.persist.MemoryPersistence;

/** Test program for Eclipse paho for Java with MQTT 3.1.1. Its input and output: see doc.go. */
class PahoV3 {
    public static void main(String[] args) throws Exception {
        String topic = args[3];
        MqttAsyncClient subscriber = connect(topic + "-subscriber", args[1]);
        subscriber.subscribe(topic, 2, (t, message) -> System.out.println("got " + message)).waitForCompletion();
        MqttAsyncClient publisher = connect(topic, args[0]);
        System.out.println("subscribed");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String reading = line.substring(2);
            try {
                publisher.publish(topic, reading.getBytes(), line.charAt(0) - '0', false, null, new IMqttActionListener() {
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
        DisconnectedBufferOptions buffer = new DisconnectedBufferOptions();
        buffer.setBufferEnabled(true);
        client.setBufferOpts(buffer);
        MqttConnectOptions options = new MqttConnectOptions();
        options.setCleanSession(false);
        options.setKeepAliveInterval(5);
        options.setConnectionTimeout(5);
        options.setAutomaticReconnect(true);
        options.setMaxReconnectDelay(1000);
        options.setMaxInflight(1000);
        client.connect(options).waitForCompletion();
        return client;
    }
}
