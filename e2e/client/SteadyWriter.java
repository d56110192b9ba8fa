import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** The Java version of steady_writer.py, with the same arguments and output. */
public class SteadyWriter {
    private static final int INTERVAL_MS = 250;

    public static void main(String[] arguments) throws Exception {
        var topic = arguments[0];
        var settings = new Properties();
        for (int index = 2; index < arguments.length; index++) {
            var setting = arguments[index].split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        for (long round = 0; ; round++) {
            for (var partition : arguments[1].split(",")) {
                var value = ProcessHandle.current().pid() + "-" + partition + "-" + round;
                producer.send(new ProducerRecord<>(topic, Integer.valueOf(partition), null, value), (metadata, error) ->
                    System.out.println(error == null ? "acknowledged " + partition + " " + value : "failed " + error));
            }
            Thread.sleep(INTERVAL_MS);
        }
    }
}
