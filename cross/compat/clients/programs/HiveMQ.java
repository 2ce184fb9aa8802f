import com.hivemq.client.mqtt.MqttClient;
import com.hivemq.client.mqtt.MqttClientBuilder;
import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** Test program for the HiveMQ client. Its input and output: see doc.go. */
class HiveMQ {
    /** Publishes a reading. The result is completed when the server has acknowledged it. */
    interface Publisher {
        CompletableFuture<?> publish(MqttQos qos, byte[] reading);
    }

    public static void main(String[] args) throws Exception {
        int publishPort = Integer.parseInt(args[0]), subscribePort = Integer.parseInt(args[1]);
        String topic = args[3];
        Publisher publisher = args[2].equals("5") ? start5(publishPort, subscribePort, topic) : start3(publishPort, subscribePort, topic);
        System.out.println("subscribed");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            MqttQos qos = MqttQos.fromCode(line.charAt(0) - '0');
            String reading = line.substring(2);
            publisher.publish(qos, reading.getBytes()).whenComplete((result, error) ->
                System.out.println(error == null ? "acked " + reading : "rejected " + reading + " " + error));
            System.out.println("accepted " + reading);
        }
    }

    static MqttClientBuilder builder(String id, int port) {
        return MqttClient.builder().identifier(id).serverHost("127.0.0.1").serverPort(port)
            .transportConfig().mqttConnectTimeout(5, TimeUnit.SECONDS).applyTransportConfig()
            .automaticReconnect().initialDelay(1, TimeUnit.SECONDS).maxDelay(1, TimeUnit.SECONDS).applyAutomaticReconnect();
    }

    static Publisher start5(int publishPort, int subscribePort, String topic) {
        var subscriber = builder(topic + "-subscriber", subscribePort).useMqttVersion5().buildAsync();
        subscriber.publishes(MqttGlobalPublishFilter.ALL, p -> System.out.println("got " + new String(p.getPayloadAsBytes())));
        subscriber.connectWith().cleanStart(false).sessionExpiryInterval(3600).keepAlive(5).send().join();
        subscriber.subscribeWith().topicFilter(topic).qos(MqttQos.EXACTLY_ONCE).send().join();
        var publisher = builder(topic, publishPort).useMqttVersion5().buildAsync();
        publisher.connectWith().cleanStart(false).sessionExpiryInterval(3600).keepAlive(5).send().join();
        return (qos, reading) -> publisher.publishWith().topic(topic).qos(qos).payload(reading).send();
    }

    static Publisher start3(int publishPort, int subscribePort, String topic) {
        var subscriber = builder(topic + "-subscriber", subscribePort).useMqttVersion3().buildAsync();
        subscriber.publishes(MqttGlobalPublishFilter.ALL, p -> System.out.println("got " + new String(p.getPayloadAsBytes())));
        subscriber.connectWith().cleanSession(false).keepAlive(5).send().join();
        subscriber.subscribeWith().topicFilter(topic).qos(MqttQos.EXACTLY_ONCE).send().join();
        var publisher = builder(topic, publishPort).useMqttVersion3().buildAsync();
        publisher.connectWith().cleanSession(false).keepAlive(5).send().join();
        return (qos, reading) -> publisher.publishWith().topic(topic).qos(qos).payload(reading).send();
    }
}
