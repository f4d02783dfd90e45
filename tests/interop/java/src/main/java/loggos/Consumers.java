package loggos;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentHashMap;

import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Consumers with the usual loops, for tests/e2e/groups/pause_judge/consumers.rs, which describes its input and output. */
public final class Consumers {
    /** The database in which the consumers of the habit Seeks keep their positions. */
    private static final Map<TopicPartition, Long> POSITIONS = new ConcurrentHashMap<>();

    private final String name;
    private final String topic;
    private final String habit;
    private final Map<String, Object> config = new HashMap<>();
    private volatile boolean runs = true;

    private Consumers(String bootstrap, String[] words) {
        name = words[0];
        topic = words[1];
        habit = words[3];
        config.put("bootstrap.servers", bootstrap);
        config.put("client.id", name);
        config.put("group.id", topic);
        config.put("enable.auto.commit", habit.equals("AutoCommit"));
        config.put("auto.commit.interval.ms", 300);
        config.put("metadata.max.age.ms", 2000);

        if (words[2].equals("Consumer")) {
            config.put("group.protocol", "consumer");
        } else {
            config.put("heartbeat.interval.ms", 300);
        }
        if (words[2].equals("Cooperative")) {
            config.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
        }
        if (habit.equals("Seeks")) {
            // After a reset, the commits of such a consumer are dropped for this long.
            config.put("max.poll.interval.ms", 20_000);
        }
        if (words[4].equals("Earliest")) {
            config.put("auto.offset.reset", "earliest");
        }
    }

    public static void main(String[] arguments) throws IOException {
        Map<String, Consumers> running = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            if (words.length == 1) {
                running.remove(words[0]).runs = false;
                continue;
            }

            Consumers consumer = new Consumers(arguments[0], words);
            running.put(words[0], consumer);
            new Thread(consumer::run).start();
        }
        System.exit(0);
    }

    private void run() {
        try (KafkaConsumer<String, String> client =
                new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            switch (habit) {
                case "Workers" -> consumeWithWorkers(client);
                case "Seeks" -> consumeFromOwnPositions(client);
                default -> consume(client);
            }
        } catch (RuntimeException error) {
            System.out.println(name + " died " + error);
        }
    }

    private void consume(KafkaConsumer<String, String> client) {
        // One map of all that is done, which is never cleared.
        Map<TopicPartition, OffsetAndMetadata> done = new HashMap<>();
        client.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> assigned) {}

            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> revoked) {
                if (habit.equals("OffsetMap")) {
                    client.commitSync(done);
                }
            }
        });

        while (runs) {
            ConsumerRecords<String, String> records = client.poll(Duration.ofMillis(200));
            for (ConsumerRecord<String, String> record : records) {
                report(record);
                done.put(new TopicPartition(topic, record.partition()), new OffsetAndMetadata(record.offset() + 1));
            }

            if (habit.equals("OffsetMap")) {
                client.commitAsync(new HashMap<>(done), null);
            } else if (habit.equals("CommitSync") && !records.isEmpty()) {
                commitSync(client);
            }
        }
    }

    /** Each turn finishes one record of each partition's queue and commits it, also after a revocation. */
    private void consumeWithWorkers(KafkaConsumer<String, String> client) {
        Map<TopicPartition, Queue<Long>> queues = new HashMap<>();
        client.subscribe(List.of(topic));

        while (runs) {
            for (ConsumerRecord<String, String> record : client.poll(Duration.ofMillis(50))) {
                report(record);
                TopicPartition partition = new TopicPartition(topic, record.partition());
                queues.computeIfAbsent(partition, key -> new ArrayDeque<>()).add(record.offset());
            }

            Map<TopicPartition, OffsetAndMetadata> finished = new HashMap<>();
            queues.forEach((partition, queue) -> {
                if (!queue.isEmpty()) {
                    finished.put(partition, new OffsetAndMetadata(queue.remove() + 1));
                }
            });
            if (!finished.isEmpty()) {
                // A rebalance refuses some of these commits, and the next one makes up for that.
                client.commitAsync(finished, (offsets, error) -> {});
            }
        }
    }

    /** Never fetches the group's offsets, and commits its positions only for monitoring. */
    private void consumeFromOwnPositions(KafkaConsumer<String, String> client) {
        client.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> assigned) {
                assigned.forEach(partition -> client.seek(partition, POSITIONS.getOrDefault(partition, 0L)));
            }

            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> revoked) {}
        });

        while (runs) {
            for (ConsumerRecord<String, String> record : client.poll(Duration.ofMillis(200))) {
                report(record);
                POSITIONS.put(new TopicPartition(topic, record.partition()), record.offset() + 1);
            }

            Map<TopicPartition, OffsetAndMetadata> positions = new HashMap<>();
            for (TopicPartition partition : client.assignment()) {
                positions.put(partition, new OffsetAndMetadata(POSITIONS.getOrDefault(partition, 0L)));
            }
            client.commitAsync(positions, (offsets, error) -> {});
        }
    }

    private void report(ConsumerRecord<String, String> record) {
        System.out.println(name + " " + record.partition() + " " + record.offset());
    }

    private static void commitSync(KafkaConsumer<String, String> client) {
        try {
            client.commitSync();
        } catch (CommitFailedException | RebalanceInProgressException lost) {
            // Any rebalance may cause these. The next owner reads on from the last commit.
            System.err.println(lost.getMessage());
        }
    }
}
