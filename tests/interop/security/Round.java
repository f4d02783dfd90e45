import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.Utils;

/**
 * With each properties file: writes its name to "orders" for ROUND_SECONDS, reads it back in a group, and prints
 * "FILE: ok" or "FILE: ERROR".
 */
public class Round {
    static final long SECONDS = Long.parseLong(System.getenv("ROUND_SECONDS"));

    public static void main(String[] files) {
        for (String file : files) {
            try {
                produce(Utils.loadProps(file), file);
                consume(Utils.loadProps(file), file);
                System.out.println(file + ": ok");
            } catch (Exception error) {
                System.out.println(file + ": " + error + ", " + error.getCause());
            }
        }
    }

    static void produce(Properties config, String value) throws Exception {
        boolean transactional = config.containsKey("transactional.id");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            if (transactional) producer.initTransactions();
            producer.partitionsFor("orders");
            for (long sent = 0; sent <= SECONDS * 10; sent++) {
                if (transactional) producer.beginTransaction();
                producer.send(new ProducerRecord<>("orders", value)).get();
                if (transactional) producer.commitTransaction();
                Thread.sleep(100);
            }
            if (SECONDS > 0 && metric(producer, "successful-reauthentication-total") == 0
                    || metric(producer, "failed-reauthentication-total") > 0) {
                throw new IllegalStateException("re-authentication failed or never happened");
            }
        }
    }

    static double metric(KafkaProducer<?, ?> producer, String name) {
        return producer.metrics().values().stream()
                .filter(metric -> metric.metricName().name().equals(name))
                .mapToDouble(metric -> (Double) metric.metricValue())
                .sum();
    }

    static void consume(Properties config, String value) {
        config.put("group.id", "app-" + value);
        config.put("auto.offset.reset", "earliest");
        config.put("isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            while (true) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    if (record.value().equals(value)) {
                        consumer.commitSync();
                        return;
                    }
                }
            }
        }
    }
}
