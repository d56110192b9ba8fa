import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Random;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.DoubleSupplier;
import java.util.function.LongConsumer;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * A continuous load of records, transactions and offset commits, driven by benchmarks/housekeeping/clients.py.
 *
 * <p>Arguments: BOOTSTRAP CERTIFICATE USER PASSWORD RECORDS_TOPIC TRANSACTIONS_TOPIC TRANSACTIONAL_IDS COMMITS_PER_S.
 * TRANSACTIONAL_IDS is the number of transactional producers.
 * The program prints "ready" when the load runs. The first input line begins the measured time, and the second ends it.
 * The program then waits for all operations that were due. It prints each one's due time in Unix milliseconds and its
 * latency in milliseconds, as JSON. Any failure ends the program.
 */
public class Applications {
    private static final int RECORDS_PER_S = 100;
    private static final int TRANSACTIONS_PER_S = 3;
    private static final int BUSY_PARTITIONS = 6;
    private static final int LEADERS = 3;
    private static final long TIMEOUT_S = 90;

    private record Sample(long dueAtMs, double latencyMs) {
        @Override
        public String toString() {
            return "[" + dueAtMs + ", " + latencyMs + "]";
        }
    }

    private final Map<String, Object> connection;
    private final Map<String, Queue<Sample>> samples = new ConcurrentSkipListMap<>();
    private final Semaphore receivedRecords = new Semaphore(0);
    private int sentRecords;
    private volatile long beginNs = Long.MAX_VALUE;
    private volatile long endNs = Long.MAX_VALUE;

    private Applications(String bootstrap, String certificate, String user, String password) {
        String login = "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"%s\" password=\"%s\";";
        connection = Map.of(
            "bootstrap.servers", bootstrap,
            "security.protocol", "SASL_SSL",
            "ssl.truststore.type", "PEM",
            "ssl.truststore.location", certificate,
            "sasl.mechanism", "SCRAM-SHA-512",
            "sasl.jaas.config", login.formatted(user, password));
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        new Applications(arguments[0], arguments[1], arguments[2], arguments[3])
            .run(arguments[4], arguments[5], Integer.parseInt(arguments[6]), Integer.parseInt(arguments[7]));
        Runtime.getRuntime().halt(0);
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private void run(String recordsTopic, String transactionsTopic, int transactionalIds, int commitsPerS) throws Exception {
        startConsumer(recordsTopic);
        List<Thread> senders = new ArrayList<>(List.of(records(recordsTopic), commits(transactionsTopic, commitsPerS)));
        for (int number = 0; number < transactionalIds; number++) senders.add(transactions(transactionsTopic, number));
        System.gc(); // moves the clients out of the young generation, which keeps later collections short
        senders.forEach(Thread::start);
        System.out.println("ready");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        input.readLine();
        beginNs = System.nanoTime();
        System.out.println("begun");
        input.readLine();
        endNs = System.nanoTime();
        for (Thread sender : senders) sender.join();
        if (!receivedRecords.tryAcquire(sentRecords, TIMEOUT_S, TimeUnit.SECONDS)) throw new IllegalStateException("records are missing");
        System.out.println(samples.entrySet().stream()
            .map(entry -> "\"" + entry.getKey() + "\": " + entry.getValue())
            .collect(Collectors.joining(", ", "{", "}")));
    }

    private void startConsumer(String topic) {
        KafkaConsumer<byte[], byte[]> consumer = consumer("strandline-records");
        consumer.subscribe(List.of(topic));
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_S);
        while (consumer.assignment().isEmpty()) {
            if (System.nanoTime() > deadline) throw new IllegalStateException("the consumer has no partitions");
            consumer.poll(Duration.ofMillis(100));
        }
        new Thread(() -> {
            while (true) {
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofMillis(500))) {
                    if (record.serializedValueSize() <= 0) continue; // the setup writes empty records
                    complete("record", ByteBuffer.wrap(record.value()).getLong());
                    receivedRecords.release();
                }
            }
        }).start();
    }

    /** Three records in four are large and go to a few busy partitions. The others visit all partitions in turn. */
    private Thread records(String topic) {
        KafkaProducer<byte[], byte[]> producer = producer(Map.of());
        int partitions = producer.partitionsFor(topic).size();
        Random random = new Random(1);
        return paced(() -> random.nextExponential() / RECORDS_PER_S, dueNs -> {
            boolean isLarge = ++sentRecords % 4 != 0;
            int partition = (isLarge ? random.nextInt(BUSY_PARTITIONS) : sentRecords / 4) % partitions;
            byte[] value = ByteBuffer.allocate(isLarge ? 20_000 : 1000).putLong(dueNs).array();
            producer.send(new ProducerRecord<>(topic, partition, null, value), (metadata, error) -> {
                if (error != null) fail(error);
            });
        });
    }

    /** Most transactions write to every leader. The others write to one, which shows what further leaders cost. */
    private Thread transactions(String topic, int number) {
        KafkaProducer<byte[], byte[]> producer = producer(Map.of("transactional.id", topic + "-" + number));
        if (producer.partitionsFor(topic).stream().map(partition -> partition.leader().id()).distinct().count() != LEADERS) {
            throw new IllegalStateException("each broker must lead a partition of " + topic);
        }
        producer.initTransactions();
        Random random = new Random(2 + 10 * number);
        return paced(() -> random.nextDouble(0.8, 1.2) / TRANSACTIONS_PER_S, dueNs -> {
            int leaders = random.nextInt(4) == 0 ? 1 : LEADERS;
            int first = random.nextInt(LEADERS);
            producer.beginTransaction();
            for (int index = 0; index < leaders; index++) {
                producer.send(new ProducerRecord<>(topic, (first + index) % LEADERS, null, new byte[200]));
            }
            producer.commitTransaction();
            complete(leaders == 1 ? "single" : "transaction", dueNs);
        });
    }

    private Thread commits(String topic, int perS) {
        KafkaConsumer<byte[], byte[]> consumer = consumer("strandline-commits");
        Random random = new Random(3);
        return paced(() -> random.nextDouble(0.8, 1.2) / perS, dueNs -> {
            consumer.commitSync(Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(random.nextInt(1000))));
            complete("commit", dueNs);
        });
    }

    /** Returns a thread that keeps its schedule after a slow operation, so that a stall cannot hide a delay. */
    private Thread paced(DoubleSupplier gapS, LongConsumer operation) {
        return new Thread(() -> {
            for (long dueNs = System.nanoTime(); dueNs < endNs; dueNs += (long) (gapS.getAsDouble() * 1e9)) {
                while (System.nanoTime() < dueNs) LockSupport.parkNanos(dueNs - System.nanoTime());
                operation.accept(dueNs);
            }
        });
    }

    private void complete(String operation, long dueNs) {
        if (dueNs < beginNs) return;
        double latencyMs = (System.nanoTime() - dueNs) / 1e6;
        Sample sample = new Sample(System.currentTimeMillis() - Math.round(latencyMs), latencyMs);
        samples.computeIfAbsent(operation, key -> new ConcurrentLinkedQueue<>()).add(sample);
    }

    private KafkaProducer<byte[], byte[]> producer(Map<String, Object> overrides) {
        Map<String, Object> settings = new HashMap<>(connection);
        settings.putAll(overrides);
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private KafkaConsumer<byte[], byte[]> consumer(String group) {
        Map<String, Object> settings = new HashMap<>(connection);
        settings.putAll(Map.of("group.id", group, "auto.offset.reset", "earliest"));
        return new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }
}
