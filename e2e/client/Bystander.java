import java.io.FileReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Writes and reads the topic in its argument until the file /data/stop exists. Any exception ends it.
 *
 * <p>Each round has a new producer, which must log in, and a consumer that lives through all rounds.
 */
public class Bystander {
    private static final int RECORDS_PER_ROUND = 5;

    public static void main(String[] arguments) throws Exception {
        var topic = arguments[0];
        var settings = new Properties();
        settings.load(new FileReader("/var/run/kafka/client.properties"));
        settings.put("group.id", "shop.bystander");
        settings.put("auto.offset.reset", "earliest");
        int logins = 0, written = 0, read = 0;
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            for (; !Files.exists(Path.of("/data/stop")); logins++) {
                try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                    for (int count = 0; count < RECORDS_PER_ROUND; count++, written++) {
                        producer.send(new ProducerRecord<>(topic, Integer.toString(written))).get();
                        Thread.sleep(200);
                    }
                }
                while (read < written) {
                    read += consumer.poll(Duration.ofSeconds(1)).count();
                }
                consumer.commitSync();
                Files.writeString(Path.of("/data/rounds"), Integer.toString(logins + 1));
            }
        }
        System.out.printf("{\"logins\": %d, \"written\": %d, \"read\": %d}%n", logins, written, read);
    }
}
