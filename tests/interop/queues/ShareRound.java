import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * KafkaShareConsumer in the round of tests/e2e/queues/real_clients_with_peers.rs. It also renews the lock of record 3 twice.
 *
 * <p>ShareRound BOOTSTRAP QUEUE DELIVERIES [KEY=VALUE...]
 */
public final class ShareRound {
    private ShareRound() {}

    public static void main(String[] arguments) {
        Map<String, Object> config = new HashMap<>(Map.of(
                "bootstrap.servers", arguments[0], "group.id", arguments[1], "share.acknowledgement.mode", "explicit"));
        for (String word : List.of(arguments).subList(3, arguments.length)) {
            config.put(word.split("=", 2)[0], word.split("=", 2)[1]);
        }
        int left = Integer.parseInt(arguments[2]);
        int renewals = 2;
        Instant deadline = Instant.now().plusSeconds(120);
        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[1]));
            while (left > 0) {
                if (Instant.now().isAfter(deadline)) {
                    throw new AssertionError(left + " deliveries are missing");
                }
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(200))) {
                    int number = Integer.parseInt(record.value());
                    short count = record.deliveryCount().orElseThrow();
                    if (number == 3 && renewals-- > 0) {
                        consumer.acknowledge(record, AcknowledgeType.RENEW);
                        continue;
                    }
                    System.out.println(number + " " + count);
                    left--;
                    if (number % 10 == 1 && count == 1) {
                        consumer.acknowledge(record, AcknowledgeType.RELEASE);
                    } else {
                        consumer.acknowledge(record, number % 10 == 2 ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT);
                    }
                }
                consumer.commitSync().values().forEach(error -> error.ifPresent(cause -> {
                    throw cause;
                }));
            }
        }
    }
}
