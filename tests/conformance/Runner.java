package conformance;

import java.io.*;
import java.lang.reflect.Method;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import kafka.server.QuorumTestHarness;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.utils.Exit;
import org.junit.platform.commons.annotation.Testable;
import org.junit.platform.commons.support.*;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/** Runner DIRECTORY_OF_THE_LISTS DIRECTORY_FOR_FAILURES PATTERN: runs the test methods that use a cluster, a few at a time, a line each. */
public final class Runner {
    static final InheritableThreadLocal<Run> RUN = new InheritableThreadLocal<>();
    static final String TWIN = "the same test with Kafka's controller in the broker";
    private static final PrintStream LINES = System.out, LOG = System.err;
    private static final long LIMIT = 1000 * Long.getLong("conformance.timeout");
    private static Path failures;

    public static void main(String[] args) throws Exception {
        failures = Path.of(args[1]);
        Pattern wanted = Pattern.compile(args[2]);
        Map<Pattern, String> leftOut = new LinkedHashMap<>();
        for (String line : lines(args[0], "left_out.txt")) leftOut.put(Pattern.compile(line.split(" ", 2)[0]), line.split(" ", 2)[1]);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly)));
        System.setOut(console(0));
        System.setErr(console(1));
        fetchVersions();
        List<Callable<Object>> tests = new ArrayList<>();
        for (String className : lines(args[0], "classes.txt")) {
            Class<?> kind = Class.forName(className, false, Runner.class.getClassLoader());
            for (Method method : AnnotationSupport.findAnnotatedMethods(kind, Testable.class, HierarchyTraversalMode.TOP_DOWN)) {
                String name = className.replaceAll(".*\\.", "").replace('$', '.') + "::" + method.getName();
                boolean usesCluster = QuorumTestHarness.class.isAssignableFrom(kind)
                    || Arrays.stream(method.getAnnotations()).anyMatch(a -> a.annotationType().getSimpleName().startsWith("ClusterTe"));
                if (!usesCluster || !wanted.matcher(name).find()) continue;
                leftOut.entrySet().stream().filter(e -> e.getKey().matcher(name).matches()).findFirst().ifPresentOrElse(
                    e -> LINES.println("skip " + name + " " + e.getValue()), () -> tests.add(() -> new Run(name).execute(kind, method)));
            }
        }
        // Mixed, so that tests with shared static state seldom meet, and a run that is stopped early is a fair sample.
        Collections.shuffle(tests, new Random(1));
        LOG.println("# " + tests.size() + " test methods");
        Executors.newFixedThreadPool(Integer.getInteger("conformance.jobs")).invokeAll(tests);
        System.exit(0);
    }

    private static List<String> lines(String directory, String file) throws IOException {
        return Files.readAllLines(Path.of(directory, file)).stream().filter(line -> !line.isBlank() && !line.startsWith("#")).toList();
    }

    private static void fetchVersions() throws Exception {
        Cluster cluster = new Cluster(new Run("versions"));
        cluster.new Broker(Map.of("node.id", 0, "listeners", "PLAINTEXT://:0", "listener.security.protocol.map", "PLAINTEXT:PLAINTEXT")).start();
        Hooks.served = cluster.any().<ApiVersionsResponseData>request(new ApiVersionsRequestData(), 0).apiKeys().stream()
            .collect(Collectors.toMap(key -> key.apiKey(), key -> key.maxVersion()));
        cluster.close();
    }

    private static PrintStream console(int which) {
        return new PrintStream(new OutputStream() {
            @Override
            public void write(int b) { write(new byte[] {(byte) b}, 0, 1); }

            @Override
            public void write(byte[] bytes, int from, int length) {
                PrintStream to = RUN.get() == null ? null : RUN.get().console[which];
                (to == null ? LOG : to).write(bytes, from, length);
            }
        }, true);
    }

    static String where(Throwable thrown) {
        return Arrays.stream(thrown.getStackTrace()).filter(e -> String.valueOf(e.getFileName()).matches(".*Test\\.(java|scala)"))
            .map(e -> e.getFileName() + ":" + e.getLineNumber()).distinct().limit(2).collect(Collectors.joining(" < "));
    }

    /** One test method, with its invocations one after the other. */
    static final class Run implements TestExecutionListener {
        final PrintStream[] console = new PrintStream[2];
        final Set<String> unequal = new CopyOnWriteArraySet<>();
        volatile Cluster cluster;
        volatile Exit.Procedure exit;
        final String method;
        private volatile String needed, hung;
        private volatile long began = System.currentTimeMillis();
        private int count;

        Run(String method) { this.method = method; }

        Error needs(String what) {
            needed = what;
            return new Error("needs " + what);
        }

        Object execute(Class<?> kind, Method test) throws InterruptedException {
            Thread thread = new Thread(() -> {
                RUN.set(this);
                LauncherFactory.create().execute(LauncherDiscoveryRequestBuilder.request().selectors(DiscoverySelectors.selectMethod(kind, test))
                    .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                    .configurationParameter("junit.jupiter.execution.timeout.mode", "disabled").build(), this);
            }, method);
            thread.setUncaughtExceptionHandler((t, e) -> report(TestExecutionResult.failed(e)));
            for (thread.start(); thread.isAlive(); thread.join(1000)) {
                long over = System.currentTimeMillis() - began - LIMIT;
                if (over < 0) continue;
                Throwable timeout = new TimeoutException();
                timeout.setStackTrace(thread.getStackTrace());
                if (hung == null) hung = "timed out at " + where(timeout);
                thread.interrupt();
                if (over > 5000 && cluster != null) cluster.close();
                if (over > 30_000) {
                    report(TestExecutionResult.failed(timeout));
                    break;
                }
            }
            return null;
        }

        private String nextName() { return ++count == 1 ? method : method + "[" + count + "]"; }

        @Override
        public void executionSkipped(TestIdentifier test, String why) {
            if (!why.equals(TWIN)) LINES.println("skip " + nextName() + " disabled by Kafka");
        }

        @Override
        public void executionFinished(TestIdentifier test, TestExecutionResult result) {
            if (test.isTest() || result.getThrowable().isPresent()) report(result);
        }

        private void report(TestExecutionResult result) {
            String name = nextName(), logs = cluster == null ? "" : cluster.close();
            boolean panicked = logs.contains("panicked");
            // A panic must not pass for a skip or an expected failure.
            if (panicked) needed = hung = null;
            Throwable thrown = panicked ? new AssertionError("a server panicked")
                : result.getThrowable().orElse(unequal.isEmpty() ? null : new AssertionError(unequal.size() + " unequal"));
            String took = System.getenv("CASE_TIMES") == null ? "" : " (" + (System.currentTimeMillis() - began) / 1000 + " s)";
            if (thrown == null) {
                LINES.println("ok " + name + took);
            } else if (needed != null || result.getStatus() == TestExecutionResult.Status.ABORTED) {
                LINES.println("skip " + name + " needs " + (needed != null ? needed : thrown.getMessage()) + took);
            } else {
                String why = hung != null ? hung : thrown.toString().replaceAll("org.opentest4j.AssertionFailedError: |\\b([a-z]+\\.){2,}(?=[A-Z])", "").replaceAll("\\s+", " ");
                LINES.println("FAIL " + name + " " + why.substring(0, Math.min(why.length(), 300)) + " at " + where(thrown) + took);
                try (PrintWriter out = new PrintWriter(failures.resolve(name + ".txt").toFile())) {
                    unequal.forEach(out::println);
                    thrown.printStackTrace(out);
                    out.print(logs);
                } catch (IOException e) {
                    e.printStackTrace();
                }
            }
            unequal.clear();
            needed = hung = null;
            began = System.currentTimeMillis();
        }
    }
}
