import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/** Sends numbered records from one new producer after another, and fails if a record is not acknowledged. */
public class FirstBatches {
    /** Arguments: the bootstrap servers, the topic, the number of producers, and the records of each. */
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "delivery.timeout.ms", 40_000);
        int records = Integer.parseInt(arguments[3]);
        for (int index = 0; index < Integer.parseInt(arguments[2]); index++) {
            try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                List<Future<RecordMetadata>> sent = new ArrayList<>();
                for (int number = index * records; number < (index + 1) * records; number++) {
                    sent.add(producer.send(new ProducerRecord<>(arguments[1], "%070d".formatted(number))));
                }
                producer.flush();
                for (var record : sent) {
                    record.get();
                }
            }
        }
    }
}
