import java.io.FileReader;
import java.io.IOException;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The Java version of workload.py, with the same arguments and output. */
public class Workload {
    private static final int INTERVAL_MS = 200;
    private static final int COMMIT_INTERVAL_MS = 1000;

    private interface Client {
        void run() throws Exception;
    }

    private record Rounds(int partitionCount, int size) {
        /** Returns the values of a round by partition. */
        Map<Integer, String> newValues(long number) {
            var values = new LinkedHashMap<Integer, String>();
            for (int index = 0; index < size; index++) {
                int partition = (int) ((number * size + index) % partitionCount);
                values.put(partition, newValue(partition, number));
            }
            return values;
        }
    }

    public static void main(String[] arguments) {
        String topic = arguments[0], transactionalTopic = arguments[1], rack = arguments[5];
        var rounds = new Rounds(Integer.parseInt(arguments[2]), Integer.parseInt(arguments[3]));
        int pauseMs = Integer.parseInt(arguments[4]);
        Map<String, Client> clients = Map.of(
            "producer", () -> produce(topic, rounds),
            "transactions", () -> transact(transactionalTopic, rounds, pauseMs),
            "consumer", () -> consume(subscribe(topic, rack)),
            "commits", () -> commit(subscribe(transactionalTopic, "")));
        for (var role : List.of(arguments).subList(6, arguments.length)) {
            start(role, clients.get(role));
        }
    }

    private static void produce(String topic, Rounds rounds) throws Exception {
        var producer = new KafkaProducer<>(settings(Map.of()), new StringSerializer(), new StringSerializer());
        for (long number = 0; ; number++) {
            rounds.newValues(number).forEach((partition, value) -> {
                producer.send(new ProducerRecord<>(topic, partition, null, value), (metadata, error) ->
                    report("producer", error == null ? "ok " + metadata.partition() + " " + value : "failed " + error));
            });
            Thread.sleep(INTERVAL_MS);
        }
    }

    private static void transact(String topic, Rounds rounds, int pauseMs) throws Exception {
        var settings = settings(Map.of("transactional.id", topic + ".java"));
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        for (long number = 0; ; number++) {
            var values = rounds.newValues(number);
            try {
                producer.beginTransaction();
                values.forEach((partition, value) -> producer.send(new ProducerRecord<>(topic, partition, null, value)));
                producer.commitTransaction();
                values.forEach((partition, value) -> report("transactions", "ok " + partition + " " + value));
            } catch (KafkaException error) {
                report("transactions", "failed " + error);
                producer.abortTransaction();
            }
            Thread.sleep(pauseMs);
        }
    }

    private static KafkaConsumer<String, String> subscribe(String topic, String rack) throws IOException {
        var settings = settings(Map.of("group.id", topic + ".java", "client.rack", rack, "auto.offset.reset", "earliest"));
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    private static void consume(KafkaConsumer<String, String> consumer) {
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                report("consumer", "ok " + record.partition() + " " + record.value());
            }
        }
    }

    private static void commit(KafkaConsumer<String, String> consumer) {
        long nextCommitMs = 0;
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty() || System.currentTimeMillis() < nextCommitMs) {
                continue;
            }
            try {
                var value = newValue(0, consumer.assignment().stream().mapToLong(consumer::position).sum());
                consumer.commitSync();
                report("commits", "ok 0 " + value);
            } catch (KafkaException error) {
                report("commits", "failed " + error);
            }
            nextCommitMs = System.currentTimeMillis() + COMMIT_INTERVAL_MS;
        }
    }

    private static String newValue(int partition, long number) {
        return "java-" + partition + "-" + number + "-" + System.currentTimeMillis();
    }

    private static Properties settings(Map<String, String> additional) throws IOException {
        var settings = new Properties();
        try (var file = new FileReader("/var/run/kafka/client.properties")) {
            settings.load(file);
        }
        settings.putAll(additional);
        return settings;
    }

    private static void start(String role, Client client) {
        new Thread(() -> {
            try {
                client.run();
            } catch (Exception error) {
                report(role, "failed and stopped: " + error);
            }
        }).start();
    }

    private static void report(String role, String outcome) {
        System.out.print(System.currentTimeMillis() + " java-" + role + " " + outcome.replace('\n', ' ') + "\n");
    }
}
