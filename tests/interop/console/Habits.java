import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Consumers that have the habits of tests/e2e/console/healthy_groups.rs: Habits BOOTSTRAP HABIT... */
public class Habits {
    public static void main(String[] arguments) {
        for (String habit : List.of(arguments).subList(1, arguments.length)) {
            new Thread(() -> {
                try {
                    consume(arguments[0], habit);
                } catch (InterruptedException stopped) {
                    Thread.currentThread().interrupt();
                }
            }).start();
        }
    }

    static void consume(String bootstrap, String habit) throws InterruptedException {
        String name = "java-" + habit;
        boolean isSlow = habit.equals("slow") || habit.equals("bursty");
        Map<String, Object> config = Map.of(
            "bootstrap.servers", bootstrap, "group.id", name, "client.id", name, "auto.offset.reset", "earliest",
            "enable.auto.commit", isSlow, "max.poll.records", habit.equals("counts") || habit.equals("blocks") ? 1 : 500);
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(name));
        long count = 0;
        long committed = System.nanoTime();
        while (true) {
            int polled = consumer.poll(Duration.ofSeconds(1)).count();
            count += polled;
            if (isSlow) {
                Thread.sleep(polled * 100L);
            } else if (habit.equals("blocks") && count > 10) {
                Thread.sleep(Long.MAX_VALUE);
            } else if (polled > 0 && (habit.equals("blocks") || habit.equals("counts") && count % 100 == 0)) {
                consumer.commitSync();
            } else if (habit.equals("timed") && System.nanoTime() - committed > 90e9) {
                consumer.commitSync();
                committed = System.nanoTime();
            } else if (habit.equals("sleeps") && count > 0 && polled < 5) {
                consumer.commitSync();
                Thread.sleep(45_000);
            }
        }
    }
}
