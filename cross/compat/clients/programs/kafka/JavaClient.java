import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Test program for Kafka's own client. Its arguments, input and output: see cross/compat/clients/kafkatools/doc.go. */
class JavaClient {
    public static void main(String[] args) throws Exception {
        String bootstrap = args[1], topic = args[2];
        switch (args[0]) {
            case "list" -> list(bootstrap);
            case "produce" -> produce(bootstrap, topic);
            case "consume" -> consume(bootstrap, topic, args[3]);
        }
    }

    static void list(String bootstrap) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            admin.listTopics().names().get().forEach(System.out::println);
        }
    }

    static void produce(String bootstrap, String topic) throws Exception {
        Map<String, Object> options = Map.of("bootstrap.servers", bootstrap, "compression.type", "lz4");
        try (var producer = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer())) {
            var input = new BufferedReader(new InputStreamReader(System.in));
            List<Future<?>> pending = new ArrayList<>();
            for (String line; (line = input.readLine()) != null; ) {
                pending.add(producer.send(new ProducerRecord<>(topic, line)));
            }
            for (Future<?> record : pending) {
                record.get(); // throws the error of a record that was not stored
            }
        }
    }

    static void consume(String bootstrap, String topic, String group) {
        Map<String, Object> options = Map.of("bootstrap.servers", bootstrap, "group.id", group, "auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(options, new StringDeserializer(), new StringDeserializer());
        Thread reader = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            consumer.wakeup();
            try {
                reader.join();
            } catch (InterruptedException e) {
                // the process ends
            }
        }));
        try (consumer) { // close commits
            consumer.subscribe(List.of(topic));
            while (true) {
                for (ConsumerRecord<String, String> r : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.println(r.partition() + " " + r.offset() + " " + r.value());
                }
            }
        } catch (WakeupException e) {
            // SIGTERM
        }
    }
}
