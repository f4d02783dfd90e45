import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Three consumers that each fail at offset 10 in their own way. Each one's group and topic have its name. */
public class StuckConsumers {
    public static void main(String[] arguments) {
        for (String name : List.of("sleeps", "throws", "dawdles")) {
            new Thread(() -> consume(arguments[0], name)).start();
        }
    }

    static void consume(String bootstrap, String name) {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", bootstrap, "group.id", name, "auto.offset.reset", "earliest", "enable.auto.commit", false,
            "max.poll.records", 1, "max.poll.interval.ms", name.equals("dawdles") ? 2_000 : 300_000);
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(name));
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                try {
                    if (record.offset() == 10) {
                        fail(name);
                    }
                    consumer.commitSync();
                } catch (IllegalArgumentException | InterruptedException error) {
                    consumer.seek(new TopicPartition(name, 0), record.offset());
                } catch (CommitFailedException error) {
                    // It has been dropped from the group, and the next poll joins again.
                }
            }
        }
    }

    static void fail(String name) throws InterruptedException {
        Thread.sleep(Map.of("sleeps", 3_600_000, "throws", 500, "dawdles", 4_000).get(name));
        if (name.equals("throws")) {
            throw new IllegalArgumentException("a poison record");
        }
    }
}
