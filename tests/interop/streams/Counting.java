import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * Counts the numbers in "events" by their last digit, exactly once, through a repartition topic and a changelog.
 * Writes "COUNT NUMBER" to "counts" for each. Arguments: the brokers and a state directory.
 */
public class Counting {
  public static void main(String[] arguments) {
    var builder = new StreamsBuilder();
    builder.<String, String>stream("events")
        .groupBy((key, number) -> number.substring(number.length() - 1))
        .aggregate(
            () -> "0 none",
            (digit, number, last) -> (Long.parseLong(last.split(" ")[0]) + 1) + " " + number,
            Materialized.<String, String>as(Stores.inMemoryKeyValueStore("store")).withCachingDisabled())
        .toStream()
        .to("counts");
    var properties = new Properties();
    properties.putAll(Map.of(
        "application.id", "counting",
        "bootstrap.servers", arguments[0],
        "state.dir", arguments[1],
        "processing.guarantee", "exactly_once_v2",
        "session.timeout.ms", "6000",
        "heartbeat.interval.ms", "1000",
        "repartition.purge.interval.ms", "1000",
        "default.key.serde", Serdes.StringSerde.class,
        "default.value.serde", Serdes.StringSerde.class));
    var streams = new KafkaStreams(builder.build(), properties);
    Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
    streams.start();
  }
}
