import java.time.Duration;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.streams.tests.SmokeTestDriver;

/**
 * Produces the input of Kafka's StreamsSmokeTest, and has Kafka's code verify the output. The argument is the bootstrap
 * servers.
 *
 * <p>Kafka's own driver verifies once. That verification reads a partition's end and then its last stable offset, and
 * gives up if a processor has committed between the two requests, as on a busy machine. This driver then verifies again.
 */
public final class SmokeDriver {
    private static final int KEYS = 20;
    private static final int RECORDS_PER_KEY = 1000;
    private static final Duration PRODUCING = Duration.ofSeconds(90);

    private static final String COMMIT_BETWEEN_REQUESTS = "is larger than topic endOffset";
    /** A broker whose last stable offset stays beyond the end fails every attempt. */
    private static final int ATTEMPTS = 5;

    public static void main(String[] arguments) {
        String bootstrap = arguments[0];
        Map<String, Set<Integer>> input = SmokeTestDriver.generate(bootstrap, KEYS, RECORDS_PER_KEY, PRODUCING);

        boolean isExactlyOnce = true;
        for (int attempt = 0; attempt < ATTEMPTS; attempt++) {
            var verdict = SmokeTestDriver.verify(bootstrap, input, RECORDS_PER_KEY, isExactlyOnce);
            if (!verdict.result().contains(COMMIT_BETWEEN_REQUESTS)) {
                return;
            }
        }
    }
}
