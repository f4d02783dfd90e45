package loggos;

import java.time.Duration;
import java.util.*;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.*;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** {@code BOOTSTRAP TOPIC}: a Flink job with one exactly-once sink per naming strategy. It fails once and restores a checkpoint. */
public class Job {
    static final int NUMBERS = 1000;

    /** Fails some records after a checkpoint, in the first attempt. */
    static class FailOnce extends RichMapFunction<Long, Long> implements CheckpointListener {
        int passed;
        int failAt = -1;

        @Override
        public Long map(Long number) throws Exception {
            if (getRuntimeContext().getTaskInfo().getAttemptNumber() == 0) {
                if (++passed == failAt) throw new IllegalStateException("planned failure");
                Thread.sleep(50);
            }
            return number;
        }

        @Override
        public void notifyCheckpointComplete(long checkpoint) {
            if (failAt < 0 && passed > 20) failAt = passed + 8;
        }
    }

    public static void main(String[] args) throws Exception {
        var flink = StreamExecutionEnvironment.createLocalEnvironment(1, Configuration.fromMap(Map.of(
            "execution.checkpointing.interval", "1s", "execution.checkpointing.min-pause", "1s",
            "restart-strategy.type", "fixed-delay", "restart-strategy.fixed-delay.attempts", "1",
            "rest.bind-address", "127.0.0.1", "jobmanager.bind-host", "127.0.0.1", "taskmanager.bind-host", "127.0.0.1")));
        var numbers = flink.fromSequence(1, NUMBERS).map(new FailOnce());
        for (var strategy : List.of(TransactionNamingStrategy.INCREMENTING, TransactionNamingStrategy.POOLING)) {
            numbers.map(number -> strategy + " " + number).sinkTo(KafkaSink.<String>builder()
                .setBootstrapServers(args[0])
                .setRecordSerializer(KafkaRecordSerializationSchema.builder()
                    .setTopic(args[1]).setValueSerializationSchema(new SimpleStringSchema()).build())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(strategy.name())
                .setTransactionNamingStrategy(strategy)
                .setProperty("transaction.timeout.ms", "900000")
                .build());
        }
        flink.execute();
        var committed = read(args[0], args[1], "read_committed");
        int distinct = new HashSet<>(committed).size();
        int aborted = read(args[0], args[1], "read_uncommitted").size() - committed.size();
        System.err.println(committed.size() + " committed, " + distinct + " distinct, " + aborted + " aborted");
        System.exit(committed.size() == 2 * NUMBERS && distinct == 2 * NUMBERS && aborted > 0 ? 0 : 1);
    }

    static List<String> read(String bootstrap, String topic, String isolation) {
        Map<String, Object> configs = Map.of("bootstrap.servers", bootstrap, "isolation.level", isolation, "auto.offset.reset", "earliest");
        var values = new ArrayList<String>();
        try (var consumer = new KafkaConsumer<>(configs, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(consumer.partitionsFor(topic).stream().map(info -> new TopicPartition(topic, info.partition())).toList());
            consumer.endOffsets(consumer.assignment()).forEach((partition, end) -> {
                while (consumer.position(partition) < end) {
                    consumer.poll(Duration.ofMillis(100)).forEach(record -> values.add(record.value()));
                }
            });
        }
        return values;
    }
}
