package conformance;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static net.bytebuddy.matcher.ElementMatchers.*;

import java.lang.reflect.*;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import kafka.cluster.Partition;
import kafka.server.*;
import net.bytebuddy.ByteBuddy;
import net.bytebuddy.dynamic.scaffold.subclass.ConstructorStrategy;
import net.bytebuddy.implementation.InvocationHandlerAdapter;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.metadata.*;
import org.apache.kafka.server.authorizer.*;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import org.objenesis.ObjenesisHelper;
import scala.Option;

/** Objects of Kafka's server classes that get their results from Loggos, over the wire. Any other call ends the test as not runnable. */
@SuppressWarnings("unchecked")
final class StandIns {
    private interface Results { Object to(String method, Object[] a) throws Exception; }

    /** UNKNOWN: no result. PART: an object of the method's result type, with the same results. */
    private static final Object UNKNOWN = new Object(), PART = new Object();
    private static final Map<Class<?>, Class<?>> MADE = new ConcurrentHashMap<>();

    private static <T> T standIn(Cluster cluster, Class<T> kind, Results results) {
        InvocationHandler handler = (self, method, a) -> {
            if (method.getDeclaringClass() == Object.class) {
                return method.getName().equals("equals") ? self == a[0] : method.getName().equals("hashCode") ? System.identityHashCode(self) : "Loggos";
            }
            if (method.getName().contains("$default$") && method.getReturnType() == boolean.class) return false;
            Object result = results.to(method.getName(), a);
            if (result == PART) return standIn(cluster, method.getReturnType(), results);
            if (result != UNKNOWN) return result;
            if (kind == ClusterInstance.class && method.isDefault()) return InvocationHandler.invokeDefault(self, method, a);
            throw cluster.run.needs(kind.getSimpleName() + "." + method.getName());
        };
        if (kind.isInterface()) return (T) Proxy.newProxyInstance(kind.getClassLoader(), new Class<?>[] {kind}, handler);
        Class<?> made = MADE.computeIfAbsent(kind, k -> new ByteBuddy().subclass(k, ConstructorStrategy.Default.NO_CONSTRUCTORS)
            .defineField("handler", InvocationHandler.class, Modifier.PUBLIC).method(isPublic().and(not(isDeclaredBy(Object.class))))
            .intercept(InvocationHandlerAdapter.toField("handler")).make().load(k.getClassLoader()).getLoaded());
        try {
            Object object = ObjenesisHelper.newInstance(made);
            made.getField("handler").set(object, handler);
            return (T) object;
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException(e);
        }
    }

    /** For the tests with @ClusterTest. */
    static ClusterInstance instance(Cluster cluster, Type type, ClusterConfig config) {
        Map<Integer, KafkaBroker> brokers = new TreeMap<>();
        String listener = config.brokerListenerName().value();
        return standIn(cluster, ClusterInstance.class, (method, a) -> switch (method) {
            case "type" -> type;
            case "config" -> config;
            case "brokers" -> new HashMap<>(brokers);
            case "controllers" -> Map.of(3000, controller(cluster));
            case "controllerIds" -> Set.of(3000);
            case "clientListener" -> config.brokerListenerName();
            case "bootstrapServers" -> cluster.brokers.values().stream().map(b -> "localhost:" + b.ports.get(listener)).collect(Collectors.joining(","));
            case "clusterId" -> cluster.any().metadata().clusterId();
            case "supportedGroupProtocols" -> Set.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER);
            case "firstFatalException", "firstNonFatalException" -> Optional.empty();
            case "started" -> !brokers.isEmpty();
            case "stopped" -> cluster.closed;
            case "stop" -> cluster.close();
            case "shutdownBroker" -> { cluster.brokers.get(a[0]).stop(); yield null; }
            case "startBroker" -> { cluster.brokers.get(a[0]).start(); yield null; }
            case "waitForReadyBrokers", "ensureConsistentMetadata" -> { cluster.settle(); yield null; }
            case "waitTopicCreation" -> { if (!a[0].equals("__consumer_offsets")) cluster.awaitTopic((String) a[0], (Integer) a[1]); yield null; }
            case "waitTopicDeletion" -> { cluster.awaitTopic((String) a[0], 0); yield null; }
            case "start" -> {
                if (config.metadataVersion().isLessThan(MetadataVersion.IBP_4_0_IV0)
                    || config.features().entrySet().stream().anyMatch(f -> f.getValue() < f.getKey().latestProduction())) throw cluster.run.needs("a lower feature level");
                for (int id = brokers.size(); id < config.numBrokers(); id++) brokers.put(id, broker(cluster, settings(cluster, config, id), null));
                for (Cluster.Broker broker : cluster.brokers.values()) broker.launch();
                for (Cluster.Broker broker : cluster.brokers.values()) broker.start();
                cluster.settle();
                yield null;
            }
            default -> UNKNOWN;
        });
    }

    private static Map<String, String> settings(Cluster cluster, ClusterConfig config, int id) throws Exception {
        String listener = config.brokerListenerName().value(), protocol = config.brokerSecurityProtocol().name;
        Map<String, String> all = new HashMap<>(Map.of("node.id", "" + id, "process.roles", "broker", "controller.listener.names", "CONTROLLER",
            "controller.quorum.voters", "3000@localhost:0", "listeners", listener + "://localhost:0", "inter.broker.listener.name", listener,
            "listener.security.protocol.map", listener + ":" + protocol + ",CONTROLLER:PLAINTEXT", "log.dirs", cluster.logDirs(id, config.numDisksPerBroker())));
        if (protocol.startsWith("SASL")) {
            all.putAll(Map.of("sasl.enabled.mechanisms", "PLAIN", "sasl.mechanism.inter.broker.protocol", "PLAIN", "super.users", "User:plain-admin",
                "authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"));
        }
        all.putAll(config.serverProperties());
        // Every broker does the work of Kafka's controller, and so gets its configs.
        all.putAll(config.perServerOverrideProperties().getOrDefault(3000, Map.of()));
        all.putAll(config.perServerOverrideProperties().getOrDefault(id, Map.of()));
        return all;
    }

    /** For the older tests, which inherit from QuorumTestHarness. */
    static KRaftQuorumImplementation quorum(Cluster cluster) {
        return standIn(cluster, KRaftQuorumImplementation.class, (method, a) -> switch (method) {
            case "controllerServer" -> controller(cluster);
            case "shutdown" -> null;
            case "createBroker" -> {
                KafkaBroker broker = broker(cluster, ((KafkaConfig) a[0]).originals(), (KafkaConfig) a[0]);
                if ((Boolean) a[2]) broker.startup();
                yield broker;
            }
            default -> UNKNOWN;
        });
    }

    private static ControllerServer controller(Cluster cluster) {
        return standIn(cluster, ControllerServer.class, (method, a) -> switch (method) {
            case "controller" -> PART;
            case "isActive" -> true;
            case "authorizerPlugin" -> authorizer(cluster, cluster.any());
            case "findAllTopicIds" -> completedFuture(cluster.any().metadata().topics().stream().collect(Collectors.toMap(t -> t.name(), t -> t.topicId())));
            case "findTopicIds" -> completedFuture(cluster.any().metadata().topics().stream().collect(Collectors.toMap(t -> t.name(), t -> ResultOrError.of(t.topicId()))));
            default -> UNKNOWN;
        });
    }

    private static KafkaBroker broker(Cluster cluster, Map<String, ?> settings, KafkaConfig given) throws Exception {
        Cluster.Broker broker = cluster.new Broker(settings);
        KafkaConfig[] config = {given};
        return standIn(cluster, BrokerServer.class, (method, a) -> switch (method) {
            case "config" -> config[0] != null ? config[0] : (config[0] = new KafkaConfig(settings, false));
            case "socketServer", "metadataCache", "dataPlaneRequestProcessor", "replicaManager", "logManager" -> PART;
            case "boundPort" -> broker.ports.get(((ListenerName) a[0]).value());
            case "brokerId" -> broker.id;
            case "clusterId" -> broker.metadata().clusterId();
            case "startup" -> { broker.start(); cluster.settle(); yield null; }
            case "shutdown" -> { broker.stop(); yield null; }
            case "awaitShutdown" -> null;
            case "isShutdown" -> !broker.runs();
            case "brokerState" -> broker.runs() ? BrokerState.RUNNING : BrokerState.SHUTTING_DOWN;
            case "authorizerPlugin" -> authorizer(cluster, broker);
            case "hasAliveBroker" -> broker.metadata().brokers().find((Integer) a[0]) != null;
            case "getAliveBrokerNodes" -> broker.metadata().brokers().stream().map(b -> new Node(b.nodeId(), b.host(), b.port(), b.rack())).toList();
            case "numPartitions" -> Optional.of(broker.partitions((String) a[0]).size()).filter(n -> n > 0);
            case "contains" -> a[0] instanceof TopicPartition p ? broker.partition(p.topic(), p.partition()).isPresent() : !broker.partitions((String) a[0]).isEmpty();
            case "getTopicId" -> Optional.ofNullable(broker.metadata().topics().find((String) a[0])).map(t -> t.topicId()).orElse(Uuid.ZERO_UUID);
            case "getLeaderAndIsr" -> broker.partition((String) a[0], (Integer) a[1])
                .map(p -> new LeaderAndIsr(p.leaderId(), p.leaderEpoch(), p.isrNodes(), LeaderRecoveryState.RECOVERED, 0));
            case "onlinePartition" -> replica(cluster, broker, (TopicPartition) a[0], Partition.class);
            case "getLog", "localLog" -> replica(cluster, broker, (TopicPartition) a[0], UnifiedLog.class);
            default -> UNKNOWN;
        });
    }

    /** Present if the broker's DescribeLogDirs lists the partition. */
    private static <T> Option<T> replica(Cluster cluster, Cluster.Broker broker, TopicPartition at, Class<T> kind) throws Exception {
        if (!broker.runs()) return Option.empty();
        DescribeLogDirsResponseData dirs = broker.request(new DescribeLogDirsRequestData().setTopics(null), 2);
        var home = dirs.results().stream().filter(d -> d.topics().stream().filter(t -> t.name().equals(at.topic()))
            .flatMap(t -> t.partitions().stream()).anyMatch(p -> p.partitionIndex() == at.partition() && !p.isFutureKey())).findAny();
        if (home.isEmpty()) return Option.empty();
        return Option.apply(standIn(cluster, kind, (method, a) -> {
            var state = broker.partition(at.topic(), at.partition());
            boolean leads = state.filter(p -> p.leaderId() == broker.id).isPresent();
            return switch (method) {
                case "dir" -> broker.logDirs.size() > 1 ? new java.io.File(home.get().logDir(), at.toString()) : UNKNOWN;
                case "isLeader" -> leads;
                case "getLeaderEpoch" -> state.get().leaderEpoch();
                case "leaderReplicaIdOpt" -> Option.apply(state.map(p -> p.leaderId()).filter(id -> id >= 0).orElse(null));
                case "leaderIdIfLocal" -> Option.apply(leads ? broker.id : null);
                case "leaderLogIfLocal" -> leads ? replica(cluster, broker, at, UnifiedLog.class) : Option.empty();
                default -> UNKNOWN;
            };
        }));
    }

    private static Option<Plugin<Authorizer>> authorizer(Cluster cluster, Cluster.Broker broker) {
        return Option.apply(Plugin.wrapInstance(standIn(cluster, Authorizer.class, (method, a) -> switch (method) {
            case "acls" -> DescribeAclsResponse.aclBindings(
                broker.<DescribeAclsResponseData>request(new DescribeAclsRequest.Builder((AclBindingFilter) a[0]).build((short) 3).data(), 3).resources());
            case "createAcls" -> broker.<CreateAclsResponseData>request(
                new CreateAclsRequestData().setCreations(((List<AclBinding>) a[1]).stream().map(CreateAclsRequest::aclCreation).toList()), 3)
                .results().stream().map(r -> completedFuture(r.errorCode() == 0 ? AclCreateResult.SUCCESS
                    : new AclCreateResult(new ApiError(r.errorCode(), r.errorMessage()).exception()))).toList();
            case "deleteAcls" -> broker.<DeleteAclsResponseData>request(
                new DeleteAclsRequestData().setFilters(((List<AclBindingFilter>) a[1]).stream().map(DeleteAclsRequest::deleteAclsFilter).toList()), 3)
                .filterResults().stream().map(r -> completedFuture(new AclDeleteResult(r.matchingAcls().stream()
                    .map(acl -> new AclDeleteResult.AclBindingDeleteResult(DeleteAclsResponse.aclBinding(acl))).toList()))).toList();
            default -> UNKNOWN;
        }), null, "authorizer"));
    }
}
