package conformance;

import java.io.PrintStream;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import kafka.utils.TestInfoUtils;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.common.utils.Exit;
import org.junit.jupiter.api.TestInfo;
import org.junit.jupiter.api.extension.*;

/** What runs in place of the methods that Patches names. */
public final class Hooks {
    public static final Object PROCEED = new Object();
    /** The newest version that the server offers of each API: the request tests go up to "the latest" without ApiVersions. */
    static volatile Map<Short, Short> served = Map.of();
    private static final boolean SOFT = System.getenv("SOFT") != null;

    public static Object call(String method, Object self, Object[] a) throws Exception {
        if (method.equals("latestVersion")) {
            Short newest = served.get(((ApiKeys) self).id);
            return newest == null ? PROCEED : newest;
        }
        Runner.Run run = Runner.RUN.get();
        switch (method) {
            case "invocationContextForClusterType": return invocation((Type) a[0], (ClusterConfig) a[2]);
            case "connect": requireOwnServer(run, (InetSocketAddress) a[1]); return PROCEED;
            case "newKRaftQuorum":
                if (!TestInfoUtils.isTransactionV2Enabled((TestInfo) a[0])) throw run.needs("a lower feature level");
                return StandIns.quorum(new Cluster(run));
            case "ensureConsistentKRaftMetadata": run.cluster.settle(); return null;
            case "verifyTopicDeletion": run.cluster.awaitTopic((String) a[0], 0); return null;
            case "waitForAllPartitionsMetadata": return a[1].equals("__transaction_state") ? null : PROCEED;
            // They can't be turned off. With these tests' min.insync.replicas of 1, no follower becomes eligible.
            case "disableEligibleLeaderReplicas": return null;
            case "setExitProcedure": run.exit = (Exit.Procedure) a[0]; return null;
            case "resetExitProcedure": run.exit = null; return null;
            case "exit":
                if (run.exit == null) throw new IllegalStateException("exit " + a[0]);
                run.exit.execute((Integer) a[0], a.length > 1 ? (String) a[1] : null);
                return null;
            case "failNotEqual":
                if (!SOFT) return PROCEED;
                run.unequal.add(Runner.where(new Throwable()) + " expected: <" + a[0] + "> but was: <" + a[1] + ">");
                return null;
            default: return null;  // checks of threads, of JMX and of Kafka's internal topics are left out
        }
    }

    /** Behind left_out.txt: Kafka's clients dial only the servers of this run. A test that tries another address is skipped. */
    private static void requireOwnServer(Runner.Run run, InetSocketAddress address) {
        boolean isLoopback = !address.isUnresolved() && address.getAddress().isLoopbackAddress();
        if (isLoopback && Cluster.PORTS.contains(address.getPort())) return;

        if (run != null) run.needs("an address that is no server of this run");
        throw new SecurityException("not a server of this run: " + address);
    }

    /** Tests that run side by side each capture their own console. */
    public static void setOut(PrintStream to) { Runner.RUN.get().console[0] = to == System.out ? null : to; }

    public static void setErr(PrintStream to) { Runner.RUN.get().console[1] = to == System.err ? null : to; }

    private static TestTemplateInvocationContext invocation(Type type, ClusterConfig config) {
        return new TestTemplateInvocationContext() {
            @Override
            public List<Extension> getAdditionalExtensions() {
                ClusterInstance instance = StandIns.instance(new Cluster(Runner.RUN.get()), type, config);
                boolean twin = type == Type.CO_KRAFT && config.clusterTypes().contains(Type.KRAFT);
                return List.of(
                    (ExecutionCondition) c -> twin ? ConditionEvaluationResult.disabled(Runner.TWIN) : ConditionEvaluationResult.enabled(""),
                    (BeforeEachCallback) c -> { if (config.isAutoStart()) instance.start(); },
                    new ParameterResolver() {
                        @Override
                        public boolean supportsParameter(ParameterContext p, ExtensionContext c) { return p.getParameter().getType() == ClusterInstance.class; }

                        @Override
                        public Object resolveParameter(ParameterContext p, ExtensionContext c) { return instance; }
                    });
            }
        };
    }
}
