import java.io.*;
import java.net.InetAddress;
import java.nio.charset.StandardCharsets;
import java.util.*;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.security.auth.*;
import org.apache.kafka.metadata.authorizer.*;
import org.apache.kafka.server.authorizer.*;

/**
 * Asks Kafka's own authorizers: StandardAuthorizer, or with a ZooKeeper address Kafka 3.9's AclAuthorizer.
 * Reads commands from stdin, with enums as wire codes, and prints one line for each question.
 *
 * <pre>
 * acl TYPE NAME PATTERN PRINCIPAL HOST OPERATION PERMISSION   collects an ACL
 * load ALLOW_IF_NO_ACL                                        replaces all ACLs by the collected ones
 * one USER HOST OPERATION TYPE NAME                           true or false
 * any USER HOST OPERATION TYPE                                the same for some resource of the type
 * time                                                        nanoseconds for each "one" since the load
 * </pre>
 */
public class Decide {
    record Client(KafkaPrincipal principal, InetAddress clientAddress) implements AuthorizableRequestContext {
        public String listenerName() { return "PLAINTEXT"; }
        public SecurityProtocol securityProtocol() { return SecurityProtocol.PLAINTEXT; }
        public int requestType() { return 0; }
        public int requestVersion() { return 0; }
        public String clientId() { return ""; }
        public int correlationId() { return 0; }
    }

    record Question(Client client, List<Action> actions) {
        boolean ask(Authorizer authorizer) {
            return authorizer.authorize(client, actions).get(0) == AuthorizationResult.ALLOWED;
        }
    }

    static int loads;
    static volatile long sink;

    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var acls = new LinkedHashSet<AclBinding>();
        var questions = new ArrayList<Question>();
        Authorizer authorizer = null;
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            switch (words[0]) {
                case "acl" -> acls.add(new AclBinding(
                    new ResourcePattern(type(words[1]), words[2], PatternType.fromCode(Byte.parseByte(words[3]))),
                    new AccessControlEntry(
                        words[4], words[5], operation(words[6]), AclPermissionType.fromCode(Byte.parseByte(words[7])))));
                case "load" -> {
                    if (authorizer != null) authorizer.close();
                    var configs = new HashMap<>(Map.of("super.users", "User:root", "allow.everyone.if.no.acl.found", words[1]));
                    authorizer = arguments.length == 0 ? standard(configs, acls) : onZooKeeper(arguments[0], configs, acls);
                    acls.clear();
                    questions.clear();
                }
                case "one" -> {
                    var resource = new ResourcePattern(type(words[4]), words[5], PatternType.LITERAL);
                    var question = new Question(client(words), List.of(new Action(operation(words[3]), resource, 1, false, false)));
                    questions.add(question);
                    System.out.println(question.ask(authorizer));
                }
                case "any" -> System.out.println(
                    authorizer.authorizeByResourceType(client(words), operation(words[3]), type(words[4])) == AuthorizationResult.ALLOWED);
                case "time" -> System.out.println(time(authorizer, questions));
                default -> throw new IllegalArgumentException(line);
            }
        }
        System.exit(0);
    }

    static ResourceType type(String code) { return ResourceType.fromCode(Byte.parseByte(code)); }

    static AclOperation operation(String code) { return AclOperation.fromCode(Byte.parseByte(code)); }

    static Client client(String[] words) throws Exception {
        return new Client(new KafkaPrincipal("User", words[1]), InetAddress.getByName(words[2]));
    }

    static Authorizer standard(Map<String, String> configs, Set<AclBinding> acls) throws Exception {
        var authorizer = new StandardAuthorizer();
        authorizer.configure(configs);
        // By reflection, because this file also compiles against Kafka 3.9.
        var metrics = Class.forName("org.apache.kafka.common.metrics.internals.PluginMetricsImpl")
            .getConstructor(Metrics.class, Map.class).newInstance(new Metrics(), Map.of());
        StandardAuthorizer.class.getMethod("withPluginMetrics", Class.forName("org.apache.kafka.common.metrics.PluginMetrics"))
            .invoke(authorizer, metrics);
        for (var acl : acls) authorizer.addAcl(Uuid.randomUuid(), StandardAcl.fromAclBinding(acl));
        authorizer.completeInitialLoad();
        return authorizer;
    }

    static Authorizer onZooKeeper(String address, Map<String, String> configs, Set<AclBinding> acls) throws Exception {
        configs.put("zookeeper.connect", address + "/" + loads++);
        var authorizer = (Authorizer) Class.forName("kafka.security.authorizer.AclAuthorizer").getConstructor().newInstance();
        authorizer.configure(configs);
        for (var result : authorizer.createAcls(null, List.copyOf(acls))) {
            result.toCompletableFuture().get().exception().ifPresent(error -> { throw error; });
        }
        return authorizer;
    }

    /** The fastest pass within three seconds, by which time the code is compiled. */
    static double time(Authorizer authorizer, List<Question> questions) {
        long best = Long.MAX_VALUE;
        for (long end = System.nanoTime() + 3_000_000_000L; System.nanoTime() < end; ) {
            long began = System.nanoTime(), allowed = 0;
            for (var question : questions) if (question.ask(authorizer)) allowed++;
            best = Math.min(best, System.nanoTime() - began);
            sink = allowed;
        }
        return (double) best / questions.size();
    }
}
