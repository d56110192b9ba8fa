import java.io.FileReader;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Writes to each partition with only a User's Secret. An argument replaces the bootstrap address. */
public class Application {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader("/var/run/kafka/client.properties"));
        if (arguments.length > 0) {
            settings.put("bootstrap.servers", arguments[0]);
        }
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (var partition : producer.partitionsFor("shop.orders")) {
                producer.send(new ProducerRecord<>(partition.topic(), partition.partition(), "key", "java")).get();
            }
        }
    }
}
