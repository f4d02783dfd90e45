import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The clients of steady_clients.py in Java, with the same arguments and output. */
public final class SteadyClients {
    private static final byte[] VALUE = new byte[2_000];
    private static final long PAUSE_MS = 200;

    private interface Client {
        void run(int number) throws Exception;
    }

    private final String bootstrap;
    private final String topic;
    private final int partitions;
    private final String[] groups;
    private final String[] transactionalIds;

    private SteadyClients(String[] args) {
        bootstrap = args[0];
        topic = args[1];
        partitions = Integer.parseInt(args[2]);
        groups = args[3].split(",");
        transactionalIds = args[4].split(",");
    }

    public static void main(String[] args) {
        SteadyClients clients = new SteadyClients(args);
        start(clients::write, clients.partitions);
        start(clients::read, clients.partitions);
        start(clients::commit, clients.groups.length);
        start(clients::transact, clients.transactionalIds.length);
    }

    private static void start(Client client, int count) {
        IntStream.range(0, count).forEach(number -> new Thread(() -> repeat(client, number)).start());
    }

    /** After an error the application starts anew. */
    private static void repeat(Client client, int number) {
        while (true) {
            try {
                client.run(number);
            } catch (Exception error) {
                System.err.println(error);
            }
        }
    }

    private static void report(String operation, int number) throws InterruptedException {
        System.out.println(operation + " " + number);
        Thread.sleep(PAUSE_MS);
    }

    private Map<String, Object> config(Map<String, Object> own) {
        Map<String, Object> config = new HashMap<>(own);
        config.put("bootstrap.servers", bootstrap);
        return config;
    }

    private KafkaProducer<byte[], byte[]> producer(Map<String, Object> own) {
        return new KafkaProducer<>(config(own), new ByteArraySerializer(), new ByteArraySerializer());
    }

    private KafkaConsumer<byte[], byte[]> consumer(Map<String, Object> own) {
        return new KafkaConsumer<>(config(own), new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    private void write(int number) throws Exception {
        try (var producer = producer(Map.of())) {
            while (true) {
                producer.send(new ProducerRecord<>(topic, number, null, VALUE)).get();
                report("write", number);
            }
        }
    }

    private void read(int number) throws InterruptedException {
        try (var consumer = consumer(Map.of("isolation.level", "read_committed"))) {
            consumer.assign(List.of(new TopicPartition(topic, number)));
            while (true) {
                if (!consumer.poll(Duration.ofSeconds(1)).isEmpty()) {
                    report("read", number);
                }
            }
        }
    }

    private void commit(int number) throws InterruptedException {
        try (var consumer = consumer(Map.of("group.id", groups[number], "enable.auto.commit", false))) {
            for (long offset = 0; ; offset++) {
                consumer.commitSync(Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(offset)));
                report("commit", number);
            }
        }
    }

    private void transact(int number) throws InterruptedException {
        try (var producer = producer(Map.of("transactional.id", transactionalIds[number]))) {
            producer.initTransactions();
            while (true) {
                producer.beginTransaction();
                for (int partition = 0; partition < partitions; partition++) {
                    producer.send(new ProducerRecord<>(topic, partition, null, VALUE));
                }
                producer.commitTransaction();
                report("transact", number);
            }
        }
    }
}
