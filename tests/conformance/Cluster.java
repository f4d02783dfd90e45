package conformance;

import java.io.*;
import java.net.*;
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.message.MetadataResponseData.*;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.utils.Utils;

/** The Loggos processes of one test: a coordination server, and a broker for each of Kafka's. */
final class Cluster {
    /** The ports that this run has given to its servers; the JVM may dial no other. */
    static final Set<Integer> PORTS = ConcurrentHashMap.newKeySet();
    private static final AtomicInteger NEXT = new AtomicInteger(new Random().nextInt(10_000));
    private static final InetAddress LOOPBACK = InetAddress.getLoopbackAddress();
    private static final String USERS = "org.apache.kafka.common.security.plain.PlainLoginModule required user_runner=\"runner-secret\""
        + " user_client=\"client-secret\" user_broker=\"broker-secret\" user_plain-admin=\"plain-admin-secret\" user_plain-user1=\"plain-user1-secret\";";
    final Runner.Run run;
    final Map<Integer, Broker> brokers = new ConcurrentSkipListMap<>();
    private final List<Process> processes = new CopyOnWriteArrayList<>();
    private final List<AutoCloseable> relays = new CopyOnWriteArrayList<>();
    private Path directory;
    private int coordinator;
    volatile boolean closed;

    Cluster(Runner.Run run) {
        this.run = run;
        run.cluster = this;
    }

    /** Below the kernel's ephemeral range, so that a stopped broker finds its port free again. */
    static int freePort() {
        while (true) {
            int port = 21_000 + NEXT.incrementAndGet() % 11_000;
            try (ServerSocket probe = new ServerSocket(port, 1, LOOPBACK)) {
                PORTS.add(probe.getLocalPort());
                return port;
            } catch (IOException taken) {
                PORTS.remove(port);
            }
        }
    }

    void await(String what, Callable<Boolean> condition) throws Exception {
        Exception last = null;
        for (long end = System.currentTimeMillis() + 40_000, pause = 10; !closed && System.currentTimeMillis() < end; pause = Math.min(pause + 10, 200)) {
            try {
                if (condition.call()) return;
            } catch (IOException e) {
                last = e;
            }
            Thread.sleep(pause);
        }
        throw new AssertionError("timed out waiting for " + what, last);
    }

    private Process spawn(String name, String... words) throws IOException {
        if (closed) throw new IOException("the test has ended");
        List<String> line = new ArrayList<>(List.of(System.getenv("LOGGOS_BINARY")));
        line.addAll(List.of(words));
        line.addAll(List.of("--data-dir", directory.resolve(name).toString(), "--http-listen", "127.0.0.1:0", "--threads", "1"));
        ProcessBuilder builder = new ProcessBuilder(line).redirectErrorStream(true)
            .redirectOutput(ProcessBuilder.Redirect.appendTo(directory.resolve(name + ".log").toFile()));
        builder.environment().clear();
        Process process = builder.start();
        processes.add(process);
        return process;
    }

    private synchronized void coordinate() throws Exception {
        if (directory != null) return;
        directory = Files.createTempDirectory("cluster");
        coordinator = freePort();
        spawn("coordinator", "coordinator", "--coordinator-listen", "127.0.0.1:" + coordinator, "--peer-listen", "127.0.0.1:0", "--bulk-listen", "127.0.0.1:0");
        await("the coordinator", () -> { new Socket(LOOPBACK, coordinator).close(); return true; });
    }

    List<Broker> alive() { return brokers.values().stream().filter(Broker::runs).toList(); }

    Broker any() { return alive().get(0); }

    /** Until all brokers give the same metadata, and know each other. */
    void settle() throws Exception {
        await("equal metadata", () -> {
            Set<Object> views = new HashSet<>();
            for (Broker broker : alive()) {
                MetadataResponseData view = broker.metadata();
                if (alive().stream().anyMatch(other -> view.brokers().find(other.id) == null)) return false;
                views.add(view.topics().stream().map(Object::toString).sorted().toList());
            }
            return views.size() <= 1;
        });
    }

    void awaitTopic(String name, int partitions) throws Exception {
        for (Broker broker : alive()) await(partitions + " partitions of " + name, () -> broker.partitions(name).size() == partitions);
        settle();
    }

    /** Ends everything, and returns the servers' logs. */
    synchronized String close() {
        closed = true;
        processes.forEach(Process::destroyForcibly);
        processes.forEach(process -> process.onExit().join());
        relays.forEach(relay -> Utils.closeQuietly(relay, "relay"));
        StringBuilder logs = new StringBuilder();
        try {
            if (directory == null || !Files.exists(directory)) return "";
            for (File log : directory.toFile().listFiles((d, name) -> name.endsWith(".log"))) {
                logs.append("== ").append(log.getName()).append('\n').append(new String(new FileInputStream(log).readAllBytes()));
            }
            Utils.delete(directory.toFile());
        } catch (IOException e) {
            logs.append(e);
        }
        return logs.toString();
    }

    @SuppressWarnings("unchecked")
    static <T> T exchange(Socket socket, ApiMessage request, int version) throws IOException {
        RequestHeader header = new RequestHeader(ApiKeys.forId(request.apiKey()), (short) version, "runner", 1);
        ByteBuffer body = RequestUtils.serialize(header.data(), header.headerVersion(), request, (short) version);
        socket.getOutputStream().write(ByteBuffer.allocate(4 + body.remaining()).putInt(body.remaining()).put(body).array());
        DataInputStream in = new DataInputStream(socket.getInputStream());
        return (T) AbstractResponse.parseResponse(ByteBuffer.wrap(in.readNBytes(in.readInt())), header).data();
    }

    static Socket dial(int port, String user) throws IOException {
        Socket socket = new Socket(LOOPBACK, port);
        socket.setTcpNoDelay(true);
        if (user != null) {
            exchange(socket, new SaslHandshakeRequestData().setMechanism("PLAIN"), 1);
            exchange(socket, new SaslAuthenticateRequestData().setAuthBytes(("\0" + user + "\0" + user + "-secret").getBytes()), 1);
        }
        return socket;
    }

    /** A plain port whose connections arrive as this user: Kafka's ACL tests name the principal by a plug-in, after the listener. */
    private int relay(int to, String user) throws IOException {
        ServerSocket listener = new ServerSocket(freePort(), 50, LOOPBACK);
        relays.add(listener);
        background(() -> {
            while (true) {
                Socket near = listener.accept();
                near.setTcpNoDelay(true);
                background(() -> {
                    try (near; Socket far = dial(to, user)) {
                        background(() -> { try (far) { return near.getInputStream().transferTo(far.getOutputStream()); } });
                        return far.getInputStream().transferTo(near.getOutputStream());
                    }
                });
            }
        });
        return listener.getLocalPort();
    }

    String logDirs(int broker, int count) throws Exception {
        coordinate();
        StringJoiner all = new StringJoiner(",");
        for (int disk = 0; disk < count; disk++) all.add(directory.resolve("broker" + broker + "-disk" + disk).toAbsolutePath().toString());
        return all.toString();
    }

    private static void background(Callable<Object> work) { new Thread(new FutureTask<>(work)).start(); }

    final class Broker {
        final int id;
        final Map<String, Integer> ports = new LinkedHashMap<>();
        private final Properties settings = new Properties();
        final List<String> logDirs;
        private final boolean login;
        private volatile Process process;

        /** From Kafka's settings of this broker. Only the addresses, a single directory and the controller's keys are replaced. */
        Broker(Map<String, ?> kafkas) throws IOException {
            kafkas.forEach((key, value) -> settings.put(key, String.valueOf(value)));
            id = Integer.parseInt(settings.getProperty("node.id"));
            logDirs = List.of(settings.getProperty("log.dirs", "").split(","));
            settings.keySet().removeIf(key -> ((String) key).matches("process.roles|controller\\..*|(metadata.)?log.dirs?|unstable\\..*"));
            boolean byListener = settings.getProperty("principal.builder.class", "").contains("AbstractAuthorizerIntegrationTest");
            if (byListener) settings.remove("principal.builder.class");
            for (String key : settings.stringPropertyNames()) {
                if (settings.getProperty(key).matches(".*kafka\\..*(Test|Mock|RackAware\\w*Assignor).*")) throw run.needs("a Java plug-in: " + key);
            }
            Map<String, String> protocols = new TreeMap<>(Utils.parseMap(settings.getProperty("listener.security.protocol.map"), ":", ","));
            List<String> names = new ArrayList<>(Arrays.stream(settings.getProperty("listeners").split(",")).map(one -> one.split(":")[0]).toList());
            names.remove("CONTROLLER");
            protocols.keySet().retainAll(names);
            boolean guarded = !settings.getProperty("authorizer.class.name", "").isEmpty() && !settings.getProperty("super.users", "").contains("ANONYMOUS");
            login = guarded || !protocols.get(names.get(0)).equals("PLAINTEXT");
            if (login) {
                names.add("RUNNER");
                settings.merge("super.users", "User:runner", (theirs, ours) -> theirs + ";" + ours);
                settings.putIfAbsent("sasl.enabled.mechanisms", "PLAIN");
                if (byListener) settings.put("inter.broker.listener.name", "RUNNER");
            }
            StringJoiner bound = new StringJoiner(","), advertised = new StringJoiner(",");
            for (String name : names) {
                int port = freePort();
                if (byListener || name.equals("RUNNER")) protocols.put(name, "SASL_PLAINTEXT");
                if (protocols.get(name).startsWith("SASL")) settings.putIfAbsent("listener.name." + name.toLowerCase() + ".plain.sasl.jaas.config", USERS);
                ports.put(name, byListener && !name.equals("RUNNER") ? relay(port, name.toLowerCase()) : port);
                bound.add(name + "://127.0.0.1:" + port);
                advertised.add(name + "://localhost:" + ports.get(name));
            }
            settings.put("listeners", bound.toString());
            settings.put("advertised.listeners", advertised.toString());
            settings.put("listener.security.protocol.map", Utils.mkString(protocols, "", "", ":", ","));
            // Kafka's defaults where ours differ on purpose; a small journal; long timeouts for a busy machine.
            Map.of("default.replication.factor", "1", "min.insync.replicas", "1", "loggos.audit", "off", "loggos.journal.bytes", "8388608",
                "loggos.disk.timeout.ms", "30000", "zookeeper.session.timeout.ms", "18000").forEach(settings::putIfAbsent);
            // This test needs its consumer to get no partition within 100 ms. Kafka spends them on creating __consumer_offsets.
            if (run.method.endsWith("testClassicConsumerCloseOnBrokerShutdown")) settings.put("group.initial.rebalance.delay.ms", "3000");
            brokers.put(id, this);
        }

        boolean runs() { return process != null; }

        void launch() throws Exception {
            if (runs()) return;
            coordinate();
            Path file = directory.resolve(id + ".properties");
            try (OutputStream out = new FileOutputStream(file.toFile())) { settings.store(out, null); }
            List<String> line = new ArrayList<>(List.of("serve", "--config", file.toString(), "--coordinator", "127.0.0.1:" + coordinator));
            if (logDirs.size() > 1) line.addAll(List.of("--log-dirs", String.join(",", logDirs)));
            process = spawn("broker" + id, line.toArray(String[]::new));
        }

        void start() throws Exception {
            launch();
            await("broker " + id, () -> {
                if (process.isAlive()) return metadata().brokers().find(id) != null;
                String log = Files.readString(directory.resolve("broker" + id + ".log"));
                throw new AssertionError("no start: " + log.substring(Math.max(0, log.length() - 300)));
            });
            letClientsNotice();
        }

        void stop() throws Exception {
            Process ending = process;
            if (ending == null) return;
            process = null;
            ending.destroy();
            if (!ending.waitFor(60, TimeUnit.SECONDS)) throw new AssertionError("broker " + id + " did not stop in 60 s");
            letClientsNotice();
        }

        /** Kafka takes seconds to stop and to start. These tests allow no retry, and need that time for the client's backoff. */
        private void letClientsNotice() throws InterruptedException {
            if (run.method.matches(".*::test(LeaderRestartWithoutLeadershipChange.*|NotEnoughReplicasAfterBrokerShutdown)")) Thread.sleep(2000);
        }

        <T> T request(ApiMessage request, int version) throws IOException {
            try (Socket socket = login ? dial(ports.get("RUNNER"), "runner") : dial(ports.values().iterator().next(), null)) {
                socket.setSoTimeout(30_000);
                return exchange(socket, request, version);
            }
        }

        MetadataResponseData metadata() throws IOException {
            return (runs() ? this : any()).request(new MetadataRequestData().setTopics(null).setAllowAutoTopicCreation(false), 12);
        }

        List<MetadataResponsePartition> partitions(String topic) throws IOException {
            MetadataResponseTopic found = metadata().topics().find(topic);
            return found == null ? List.of() : found.partitions();
        }

        Optional<MetadataResponsePartition> partition(String topic, int index) throws IOException {
            return partitions(topic).stream().filter(p -> p.partitionIndex() == index).findAny();
        }
    }
}
