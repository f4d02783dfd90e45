import java.lang.reflect.Field;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.serialization.*;

/**
 * Transactions with any Java client from 2.8 on, run from source.
 *
 * <p>{@code BOOTSTRAP check TOPIC} checks them on an empty topic. It prints "restart" and reads a line where the broker is to be killed.
 * {@code BOOTSTRAP copy FROM TO GROUP} copies a topic until stdin is closed.
 */
public class Transactions {
    static final Duration POLL = Duration.ofMillis(100);
    static final int LONG_TIMEOUT = 600_000;
    static String bootstrap;
    static String topic;

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        topic = args[2];
        if (args[1].equals("copy")) {
            new Thread(() -> copy(args[3], args[4])).start();
            System.in.read();
        } else {
            commitAndAbort();
            offsets();
            fencing();
            commitAsFlinkDoes();
            expect(List.of("committed", "successor", "checkpoint 1", "checkpoint 2", "last"), readUntil("last"));
        }
        System.exit(0);
    }

    static void commitAndAbort() throws Exception {
        try (var producer = begin("plain", "aborted")) {
            producer.abortTransaction();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, 0, null, "committed"));
            producer.commitTransaction();
            System.out.println("protocol " + (epoch(producer) > 0 ? 2 : 1));
            producer.beginTransaction();
            producer.commitTransaction();
        }
    }

    @SuppressWarnings("removal")
    static void offsets() {
        var partition = new TopicPartition(topic, 0);
        try (var producer = producer("offsets", LONG_TIMEOUT); var consumer = consumer("etl")) {
            producer.initTransactions();
            consumer.subscribe(List.of(topic));
            while (consumer.assignment().isEmpty()) consumer.poll(POLL);
            // Finishes the OffsetFetch of that poll, whose outdated response committed() would otherwise return.
            consumer.position(partition);
            long offset = 0;
            for (var member : List.of(consumer.groupMetadata(), new ConsumerGroupMetadata("etl"))) {
                producer.beginTransaction();
                producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(++offset)), member);
                producer.commitTransaction();
                producer.beginTransaction();
                producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(99)), member);
                producer.abortTransaction();
                expect(offset, consumer.committed(Set.of(partition)).get(partition).offset());
            }
            var stale = new ConsumerGroupMetadata("etl", 77, consumer.groupMetadata().memberId(), Optional.empty());
            producer.beginTransaction();
            fails(CommitFailedException.class,
                () -> producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(99)), stale));
            producer.abortTransaction();
        }
    }

    static void fencing() throws Exception {
        try (var zombie = begin("twice", "zombie"); var successor = begin("twice", "successor")) {
            fails(ProducerFencedException.class, zombie::commitTransaction);
            successor.commitTransaction();
        }
    }

    /** Flink keeps producer id and epoch in a checkpoint, commits with them after a restart, and probes for later transactions. */
    static void commitAsFlinkDoes() throws Exception {
        var checkpoint = new TreeMap<String, Object>();
        for (int n = 1; n <= 4; n++) {
            var producer = begin("sink-" + n, "checkpoint " + n);
            if (n <= 2) checkpoint.put("sink-" + n, identity(producer));
            if (n == 1) producer.commitTransaction();
            // Keeps close() from aborting.
            setState(producer, "READY");
            producer.close(Duration.ZERO);
        }
        System.out.println("restart");
        System.in.read();
        for (int restarts = 0; restarts < 2; restarts++) {
            for (var saved : checkpoint.entrySet()) {
                try (var producer = producer(saved.getKey(), LONG_TIMEOUT)) {
                    Object manager = manager(producer);
                    field(manager, "producerIdAndEpoch").set(manager, saved.getValue());
                    field(manager, "transactionStarted").set(manager, true);
                    setState(producer, "IN_TRANSACTION");
                    ignoreFeatures(manager);
                    producer.partitionsFor(topic);
                    producer.commitTransaction();
                }
            }
        }
        for (int n = 3; n <= 5; n++) {
            try (var probe = producer("sink-" + n, LONG_TIMEOUT)) {
                probe.initTransactions();
                expect(n == 5, epoch(probe) == 0);
            }
        }
        try (var producer = begin("sink-3", "last")) {
            producer.commitTransaction();
        }
    }

    /** Each batch is copied into a transaction that commits; some also into one that aborts. */
    static void copy(String to, String group) {
        while (true) {
            var producer = producer("java", 15_000);
            try (var consumer = consumer(group)) {
                producer.initTransactions();
                consumer.subscribe(List.of(topic));
                while (true) {
                    var records = consumer.poll(POLL);
                    if (records.isEmpty()) continue;
                    for (boolean commit : Math.random() < 0.2 ? List.of(false, true) : List.of(true)) {
                        producer.beginTransaction();
                        var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
                        for (var record : records) {
                            producer.send(new ProducerRecord<>(to, record.value(), commit ? "java" : "aborted"));
                            offsets.put(new TopicPartition(topic, record.partition()), new OffsetAndMetadata(record.offset() + 1));
                        }
                        producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
                        producer.flush();
                        if (commit) producer.commitTransaction();
                        else producer.abortTransaction();
                    }
                }
            } catch (KafkaException error) {
                System.err.println("copier java restarts: " + error);
                producer.close(Duration.ZERO);
            }
        }
    }

    static KafkaProducer<String, String> producer(String id, int timeout) {
        Map<String, Object> configs = Map.of("bootstrap.servers", bootstrap, "transactional.id", id,
            "transaction.timeout.ms", timeout, "request.timeout.ms", 3000);
        return new KafkaProducer<>(configs, new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(String group) {
        Map<String, Object> configs = Map.of("bootstrap.servers", bootstrap, "group.id", group, "enable.auto.commit", false,
            "isolation.level", "read_committed", "auto.offset.reset", "earliest", "session.timeout.ms", 10_000,
            "max.poll.interval.ms", 20_000);
        return new KafkaConsumer<>(configs, new StringDeserializer(), new StringDeserializer());
    }

    /** A new producer with one record in an ongoing transaction. */
    static KafkaProducer<String, String> begin(String id, String value) throws Exception {
        var producer = producer(id, LONG_TIMEOUT);
        producer.initTransactions();
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, 0, null, value)).get();
        return producer;
    }

    static List<String> readUntil(String last) {
        var values = new ArrayList<String>();
        try (var consumer = consumer("reader")) {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
            for (int polls = 0; polls < 600 && !values.contains(last); polls++) {
                consumer.poll(POLL).forEach(record -> values.add(record.value()));
            }
        }
        return values;
    }

    /** A ProducerIdAndEpoch, whose package depends on the client's version. */
    static Object identity(Object producer) throws Exception {
        return field(manager(producer), "producerIdAndEpoch").get(manager(producer));
    }

    static short epoch(Object producer) throws Exception {
        Object identity = identity(producer);
        return field(identity, "epoch").getShort(identity);
    }

    /** A 4.x client that learns of protocol 2 before its commit bumps the epoch afterwards, which fences a repetition. */
    static void ignoreFeatures(Object manager) throws Exception {
        for (Field declared : manager.getClass().getDeclaredFields()) {
            if (declared.getName().equals("latestFinalizedFeaturesEpoch")) field(manager, declared.getName()).set(manager, Long.MAX_VALUE);
        }
    }

    static void setState(Object producer, String name) throws Exception {
        Field state = field(manager(producer), "currentState");
        for (Object constant : state.getType().getEnumConstants()) {
            if (constant.toString().equals(name)) state.set(manager(producer), constant);
        }
    }

    static Object manager(Object producer) throws Exception {
        return field(producer, "transactionManager").get(producer);
    }

    static Field field(Object owner, String name) throws Exception {
        Field field = owner.getClass().getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }

    static void expect(Object expected, Object found) {
        if (!expected.equals(found)) throw new AssertionError("expected " + expected + ", found " + found);
    }

    static void fails(Class<?> expected, Runnable action) {
        try {
            action.run();
        } catch (KafkaException error) {
            expect(expected, error.getClass());
            return;
        }
        throw new AssertionError("expected " + expected);
    }
}
