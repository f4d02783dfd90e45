import java.io.IOException;
import java.io.Reader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;

import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Three groups for java.py. The argument is a client config. Each record is printed as its group and its value. */
public final class Consumers {
    private static final String TOPIC = "returns";

    private Consumers() {}

    public static void main(String[] arguments) throws IOException {
        Properties login = new Properties();
        try (Reader file = Files.newBufferedReader(Path.of(arguments[0]))) {
            login.load(file);
        }

        Thread.setDefaultUncaughtExceptionHandler((thread, failure) -> {
            failure.printStackTrace();
            System.exit(1);
        });
        start(login, "returns-auto-commit", Map.of());
        start(login, "returns-kip-848", Map.of("group.protocol", "consumer"));
        start(login, "returns-offset-map", Map.of("enable.auto.commit", "false"));
    }

    private static void start(Properties login, String group, Map<String, String> own) {
        Properties config = new Properties();
        config.putAll(login);
        config.putAll(own);
        config.put("group.id", group);

        KafkaConsumer<String, String> consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        new Thread(() -> consume(consumer, group, own.containsKey("enable.auto.commit"))).start();
    }

    private static void consume(KafkaConsumer<String, String> consumer, String group, boolean commitsByHand) {
        // One map of all that is done, which is never cleared, as the books teach.
        Map<TopicPartition, OffsetAndMetadata> done = new HashMap<>();
        consumer.subscribe(List.of(TOPIC), new ConsumerRebalanceListener() {
            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> assigned) {}

            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> revoked) {
                if (commitsByHand) {
                    consumer.commitSync(done);
                }
            }
        });

        while (true) {
            for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofSeconds(1))) {
                System.out.println(group + " " + record.value());
                done.put(new TopicPartition(TOPIC, record.partition()), new OffsetAndMetadata(record.offset() + 1));
            }
            if (commitsByHand) {
                consumer.commitAsync(new HashMap<>(done), null);
            }
        }
    }
}
