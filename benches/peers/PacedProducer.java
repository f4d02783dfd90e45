import java.io.PrintStream;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Produces to the partitions in turn at a fixed rate, and prints the number of each acknowledged record and the microseconds
 * that it waited. Arguments: TOPIC PARTITIONS RATE BYTES NAME=VALUE...
 */
public final class PacedProducer {
    private PacedProducer() {}

    public static void main(String[] args) throws InterruptedException {
        String topic = args[0];
        int partitions = Integer.parseInt(args[1]);
        long rate = Long.parseLong(args[2]);
        byte[] value = new byte[Integer.parseInt(args[3])];
        Properties settings = new Properties();
        for (int at = 4; at < args.length; at++) {
            String[] setting = args[at].split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        PrintStream out = System.out;
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.partitionsFor(topic);
            long began = System.nanoTime();
            for (long sent = 0; !out.checkError(); Thread.sleep(1)) {
                for (; sent < (System.nanoTime() - began) / 1_000_000 * rate / 1_000; sent++) {
                    long number = sent;
                    long at = System.nanoTime();
                    producer.send(new ProducerRecord<>(topic, (int) (number % partitions), null, value), (metadata, error) ->
                        out.println(error == null ? number + " " + (System.nanoTime() - at) / 1_000 : error));
                }
            }
        }
    }
}
