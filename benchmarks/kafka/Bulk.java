import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Writes or reads full batches over TLS as fast as possible, driven by benchmarks/experiments/cost_per_gb.py.
 *
 * <p>Arguments: BOOTSTRAP CERTIFICATE. An input line is "produce TOPIC PARTITIONS RECORDS COMPRESSION BATCH_BYTES" or
 * "consume TOPIC PARTITIONS RECORDS", with commas between the partitions. The program prints "ready" before it reads
 * each line. Any failure ends the program.
 */
public class Bulk {
    private static final int VALUE_BYTES = 1024;
    /** A prime, so that a partition gets every value before one repeats. A repeated value would compress too well. */
    private static final int DISTINCT_VALUES = 1021;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        Map<String, Object> connection = Map.of(
                "bootstrap.servers", arguments[0], "security.protocol", "SSL",
                "ssl.truststore.type", "PEM", "ssl.truststore.location", arguments[1]);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        System.out.println("ready");
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            List<TopicPartition> partitions = Arrays.stream(words[2].split(","))
                    .map(number -> new TopicPartition(words[1], Integer.parseInt(number))).toList();
            int records = Integer.parseInt(words[3]);
            if (words[0].equals("produce")) {
                Map<String, Object> settings = new HashMap<>(connection);
                settings.putAll(Map.of("compression.type", words[4], "batch.size", words[5], "linger.ms", "1000"));
                produce(settings, partitions, records);
            } else {
                consume(connection, partitions, records);
            }
            System.out.println("ready");
        }
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private static void produce(Map<String, Object> settings, List<TopicPartition> partitions, int records) {
        Random random = new Random(1);
        byte[][] values = new byte[DISTINCT_VALUES][VALUE_BYTES];
        for (byte[] value : values) {
            random.nextBytes(value);
            Arrays.fill(value, VALUE_BYTES / 2, VALUE_BYTES, (byte) 0);
        }
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (int sent = 0; sent < records; sent++) {
                TopicPartition target = partitions.get(sent % partitions.size());
                byte[] value = values[sent % DISTINCT_VALUES];
                producer.send(new ProducerRecord<>(target.topic(), target.partition(), null, value), (metadata, error) -> {
                    if (error != null) fail(error);
                });
            }
            producer.flush();
        }
    }

    private static void consume(Map<String, Object> settings, List<TopicPartition> partitions, int records) {
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(partitions);
            partitions.forEach(partition -> consumer.seek(partition, 0));
            int received = 0;
            while (received < records) {
                int count = consumer.poll(Duration.ofSeconds(60)).count();
                if (count == 0) throw new IllegalStateException("only " + received + " of " + records + " records arrived");
                received += count;
            }
        }
    }
}
