package loggos;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.clients.admin.NewTopic;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.KafkaTemplate;

/**
 * Copies the topic `orders` to `copies` in transactions. Every twentieth order fails once after its copy was written,
 * so that a transaction is aborted.
 */
@SpringBootApplication
public class CopyListener {
    private final KafkaTemplate<String, String> template;
    private final Set<String> failedOrders = ConcurrentHashMap.newKeySet();

    CopyListener(KafkaTemplate<String, String> template) {
        this.template = template;
    }

    /** The arguments are Spring's properties. */
    public static void main(String[] args) {
        SpringApplication.run(CopyListener.class, args);
    }

    @Bean
    static NewTopic copies() {
        return TopicBuilder.name("copies").partitions(3).build();
    }

    @KafkaListener(id = "copier", topics = "orders")
    void copy(String order) {
        template.send("copies", order);

        if (Integer.parseInt(order) % 20 == 0 && failedOrders.add(order)) {
            template.flush();
            throw new IllegalStateException("the first attempt at order " + order + " fails");
        }
    }
}
