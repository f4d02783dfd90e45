package conformance;

import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Random;
import java.util.TreeMap;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.StreamsGroupHeartbeatRequestData.CopartitionGroup;
import org.apache.kafka.common.message.StreamsGroupHeartbeatRequestData.Subtopology;
import org.apache.kafka.common.message.StreamsGroupHeartbeatRequestData.TopicInfo;
import org.apache.kafka.common.message.StreamsGroupHeartbeatRequestData.Topology;
import org.apache.kafka.common.metadata.PartitionRecord;
import org.apache.kafka.common.metadata.TopicRecord;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.coordinator.common.runtime.KRaftCoordinatorMetadataImage;
import org.apache.kafka.coordinator.group.streams.StreamsTopology;
import org.apache.kafka.coordinator.group.streams.topics.InternalTopicManager;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataProvenance;
import org.slf4j.helpers.NOPLogger;

/**
 * Prints 500 random topologies with the status and the internal topics that Kafka's coordinator gives them.
 *
 * <pre>
 * java -cp 'target/conformance/lib/*' tests/conformance/TopicSizes.java \
 *   > broker/control/tests/integration/streams_groups/kafka_sizes.txt
 * </pre>
 *
 * Subtopologies are separated by bars, and begin with an ampersand if their inputs are copartitioned. A source
 * is named by its partition count. A repartition topic whose name begins with f has four partitions.
 */
final class TopicSizes {
    public static void main(String[] arguments) {
        var delta = new MetadataDelta.Builder().build();
        for (int size = 1; size <= 6; size++) {
            var id = new Uuid(1, size);
            delta.replay(new TopicRecord().setName("" + size).setTopicId(id));
            for (int index = 0; index < size; index++) delta.replay(new PartitionRecord().setTopicId(id).setPartitionId(index));
        }
        var image = new KRaftCoordinatorMetadataImage(delta.apply(MetadataProvenance.EMPTY));
        var random = new Random(1);
        for (int round = 0; round < 500; round++) {
            var all = topology(random, 2 + random.nextInt(round % 8 == 0 ? 28 : 4));
            var line = new StringBuilder(String.join("|", all.stream().map(TopicSizes::words).toList()));
            all.sort(Comparator.comparing(Subtopology::subtopologyId));
            var sent = StreamsTopology.fromHeartbeatRequest(new Topology().setSubtopologies(all));
            var result = InternalTopicManager.configureTopics(NOPLogger.NOP_LOGGER, "g", "m", 0, sent, image, Time.SYSTEM);
            line.append(" = ").append(result.topicConfigurationException().stream().map(one -> one.status().code()).toList());
            new TreeMap<>(result.internalTopicsToBeCreated()).forEach((name, topic) -> line.append(" " + name + ":" + topic.numPartitions()));
            System.out.println(line);
        }
    }

    private static List<Subtopology> topology(Random random, int size) {
        var all = new ArrayList<Subtopology>();
        for (int index = 0, topics = 0; index < size; index++) {
            var made = new Subtopology();
            var group = new CopartitionGroup();
            if (index == 0 || random.nextBoolean()) {
                made.sourceTopics().add("" + (1 + random.nextInt(6)));
                group.sourceTopics().add((short) 0);
            }
            int inputs = index == 0 ? 0 : Math.max(random.nextInt(3), 1 - made.sourceTopics().size());
            for (short input = 0; input < inputs; input++) {
                boolean isFixed = random.nextInt(12) == 0;
                var name = (isFixed ? "f" : "r") + topics++;
                made.repartitionSourceTopics().add(new TopicInfo().setName(name).setPartitions(isFixed ? 4 : 0));
                group.repartitionSourceTopics().add(input);
                all.get(random.nextInt(index)).repartitionSinkTopics().add(name);
            }
            if (random.nextInt(3) == 0) made.copartitionGroups().add(group);
            if (random.nextInt(3) == 0) made.stateChangelogTopics().add(new TopicInfo().setName("c" + index));
            all.add(made);
        }
        Collections.shuffle(all, random);
        for (int index = 0; index < size; index++) all.get(index).setSubtopologyId("" + index);
        return all;
    }

    private static String words(Subtopology one) {
        var words = new ArrayList<>(one.sourceTopics());
        one.repartitionSourceTopics().forEach(topic -> words.add("<" + topic.name()));
        one.repartitionSinkTopics().forEach(name -> words.add(">" + name));
        one.stateChangelogTopics().forEach(topic -> words.add("+" + topic.name()));
        return (one.copartitionGroups().isEmpty() ? "" : "&") + String.join(" ", words);
    }
}
