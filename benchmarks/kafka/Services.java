import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Producers and consumer groups with default settings, driven by benchmarks/java_clients.py.
 *
 * <p>Arguments: BOOTSTRAPS TOPIC PARTITIONS PRODUCERS GROUPS MEMBERS VALUE_BYTES [CERTIFICATES [USER PASSWORD]].
 * BOOTSTRAPS names one or more clusters, separated by semicolons, and each cluster gets clients of its own. With a file
 * of certificates, the clients use TLS, and with a user also SCRAM. The program prints "ready" when the groups are stable.
 *
 * <p>Each input line "CLUSTER_INDEX RECORDS PER_SECOND" then sends records at random times, waits until
 * every group has them, and prints their latencies in microseconds. A latency starts when its record is due, so a
 * stalled producer cannot hide a delay. Any failure ends the program.
 */
public class Services {
    private static final long TIMEOUT_S = 90;

    /** The deliveries of one input line. Each group receives each record once. */
    private record Deliveries(CountDownLatch missing, List<Long> latenciesUs) {}

    private final Map<String, Object> connection = new HashMap<>();
    private final String topic;
    private final int partitions;
    private final int producerCount;
    private final int groups;
    private final int members;
    private final int valueBytes;
    /** The seed is fixed, so clusters that get the same input lines get the same records with the same timing. */
    private final Random random = new Random(1);
    private final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    private final Map<Thread, Integer> assignedPartitions = new ConcurrentHashMap<>();
    private volatile Deliveries deliveries;

    private Services(String bootstrap, String[] arguments) {
        connection.put("bootstrap.servers", bootstrap);
        topic = arguments[1];
        partitions = Integer.parseInt(arguments[2]);
        producerCount = Integer.parseInt(arguments[3]);
        groups = Integer.parseInt(arguments[4]);
        members = Integer.parseInt(arguments[5]);
        valueBytes = Integer.parseInt(arguments[6]);
        if (arguments.length > 7) {
            connection.putAll(Map.of("security.protocol", "SSL", "ssl.truststore.type", "PEM", "ssl.truststore.location", arguments[7]));
        }
        if (arguments.length > 8) {
            String login = "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"%s\" password=\"%s\";";
            connection.putAll(Map.of(
                "security.protocol", "SASL_SSL",
                "sasl.mechanism", "SCRAM-SHA-512",
                "sasl.jaas.config", login.formatted(arguments[8], arguments[9])));
        }
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        List<Services> clusters = new ArrayList<>();
        for (String bootstrap : arguments[0].split(";")) clusters.add(new Services(bootstrap, arguments));
        for (Services services : clusters) services.startConsumers();
        for (Services services : clusters) services.awaitStableGroups();
        for (Services services : clusters) services.connectProducers();
        System.out.println("ready");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            Services services = clusters.get(Integer.parseInt(words[0]));
            List<Long> latenciesUs = services.send(Integer.parseInt(words[1]), Integer.parseInt(words[2]));
            System.out.println(latenciesUs.stream().map(String::valueOf).collect(Collectors.joining(" ")));
        }
        Runtime.getRuntime().halt(0);
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private void startConsumers() {
        for (int consumer = 0; consumer < groups * members; consumer++) {
            String group = topic + "-" + consumer / members;
            new Thread(() -> consume(group)).start();
        }
    }

    private void awaitStableGroups() throws InterruptedException {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_S);
        while (assignedPartitions.values().stream().filter(count -> count == partitions / members).count() < groups * members) {
            if (System.nanoTime() > deadline) throw new IllegalStateException("the groups are not stable: " + assignedPartitions);
            Thread.sleep(50);
        }
    }

    private void consume(String group) {
        Map<String, Object> settings = new HashMap<>(connection);
        // With the default of "latest", a member could skip records that arrive while it looks up its offsets.
        settings.putAll(Map.of("group.id", group, "auto.offset.reset", "earliest"));
        KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic));
        while (true) {
            for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofMillis(500))) {
                long latencyUs = (System.nanoTime() - ByteBuffer.wrap(record.value()).getLong()) / 1000;
                Deliveries current = deliveries;
                synchronized (current) {
                    if (current.missing().getCount() == 0) throw new IllegalStateException("a record was delivered twice");
                    current.latenciesUs().add(latencyUs);
                    current.missing().countDown();
                }
            }
            assignedPartitions.put(Thread.currentThread(), consumer.assignment().size());
        }
    }

    private void connectProducers() {
        while (producers.size() < producerCount) {
            producers.add(new KafkaProducer<>(connection, new ByteArraySerializer(), new ByteArraySerializer()));
        }
        producers.forEach(producer -> producer.partitionsFor(topic));
    }

    private List<Long> send(int records, int perSecond) throws InterruptedException {
        deliveries = new Deliveries(new CountDownLatch(records * groups), new ArrayList<>());
        System.gc(); // empties the young generation, so that no collection pauses the clients during a short load
        long due = System.nanoTime();
        for (int sent = 0; sent < records; sent++) {
            byte[] key = Integer.toString(random.nextInt(1_000_000)).getBytes();
            byte[] value = new byte[valueBytes];
            random.nextBytes(value);
            due += (long) (-Math.log(1 - random.nextDouble()) * 1e9 / perSecond); // the gaps of a Poisson process
            ByteBuffer.wrap(value).putLong(due);
            while (System.nanoTime() < due) LockSupport.parkNanos(due - System.nanoTime());
            producers.get(random.nextInt(producerCount)).send(new ProducerRecord<>(topic, key, value), (metadata, error) -> {
                if (error != null) fail(error);
            });
        }
        if (!deliveries.missing().await(TIMEOUT_S, TimeUnit.SECONDS)) {
            throw new IllegalStateException(deliveries.missing().getCount() + " deliveries are missing");
        }
        return deliveries.latenciesUs();
    }
}
