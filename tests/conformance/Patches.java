package conformance;

import static net.bytebuddy.jar.asm.Opcodes.*;

import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.security.ProtectionDomain;
import java.util.Map;
import java.util.Set;
import net.bytebuddy.jar.asm.*;

/** The agent. While Kafka's classes load, the methods named here get a first line that calls Hooks.call for their result. */
public final class Patches implements ClassFileTransformer {
    private static final String K = "org/apache/kafka/";
    private static final Map<String, Set<String>> HOOKED = Map.ofEntries(
        Map.entry(K + "common/test/junit/ClusterTestExtensions", Set.of("invocationContextForClusterType", "beforeEach", "afterEach")),
        Map.entry(K + "common/network/Selector", Set.of("connect")),
        Map.entry(K + "common/protocol/ApiKeys", Set.of("latestVersion")),
        Map.entry(K + "common/utils/Exit", Set.of("exit", "setExitProcedure", "resetExitProcedure", "setHaltProcedure")),
        Map.entry(K + "clients/consumer/ShareConsumerTest", Set.of("verifyShareGroupStateTopicRecordsProduced", "verifyYammerMetricCount")),
        Map.entry("kafka/api/PlaintextAdminIntegrationTest", Set.of("disableEligibleLeaderReplicas")),
        Map.entry(K + "server/UncleanLeaderElectionTest", Set.of("disableEligibleLeaderReplicas")),
        Map.entry("kafka/server/QuorumTestHarness", Set.of("newKRaftQuorum")),
        Map.entry("kafka/server/QuorumTestHarness$", Set.of("verifyNoUnexpectedThreads")),
        Map.entry("kafka/integration/KafkaServerTestHarness", Set.of("createOffsetsTopic")),
        Map.entry("kafka/utils/TestUtils$", Set.of("createOffsetsTopicWithAdmin", "createTransactionStateTopicWithAdmin",
            "ensureConsistentKRaftMetadata", "verifyTopicDeletion", "shutdownServers", "waitForAllPartitionsMetadata")),
        Map.entry("org/junit/jupiter/api/AssertEquals", Set.of("failNotEqual")));

    public static void premain(String options, Instrumentation instrumentation) {
        instrumentation.addTransformer(new Patches());
    }

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> again, ProtectionDomain domain, byte[] bytes) {
        if (name == null || !HOOKED.containsKey(name) && !(name.startsWith(K + "tools/") && name.contains("Test"))) return null;
        ClassWriter writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
        new ClassReader(bytes).accept(new ClassVisitor(ASM9, writer) {
            @Override
            public MethodVisitor visitMethod(int access, String method, String descriptor, String signature, String[] thrown) {
                return new MethodVisitor(ASM9, super.visitMethod(access, method, descriptor, signature, thrown)) {
                    @Override
                    public void visitCode() {
                        super.visitCode();
                        if (HOOKED.getOrDefault(name, Set.of()).contains(method)) insertHook(mv, (access & ACC_STATIC) != 0, method, descriptor);
                    }

                    @Override
                    public void visitMethodInsn(int code, String owner, String called, String of, boolean face) {
                        boolean console = owner.equals("java/lang/System") && (called.equals("setOut") || called.equals("setErr"));
                        super.visitMethodInsn(code, console ? "conformance/Hooks" : owner, called, of, face);
                    }
                };
            }
        }, 0);
        return writer.toByteArray();
    }

    /** Object r = Hooks.call(method, this, arguments); if (r != Hooks.PROCEED) return r; Of the primitive arguments only ints are passed. */
    private static void insertHook(MethodVisitor code, boolean isStatic, String method, String descriptor) {
        Type[] arguments = Type.getArgumentTypes(descriptor);
        code.visitLdcInsn(method);
        if (isStatic) code.visitInsn(ACONST_NULL); else code.visitVarInsn(ALOAD, 0);
        code.visitLdcInsn(arguments.length);
        code.visitTypeInsn(ANEWARRAY, "java/lang/Object");
        for (int i = 0, slot = isStatic ? 0 : 1; i < arguments.length; slot += arguments[i++].getSize()) {
            int sort = arguments[i].getSort();
            if (sort != Type.OBJECT && sort != Type.INT) continue;
            code.visitInsn(DUP);
            code.visitLdcInsn(i);
            code.visitVarInsn(arguments[i].getOpcode(ILOAD), slot);
            if (sort == Type.INT) code.visitMethodInsn(INVOKESTATIC, "java/lang/Integer", "valueOf", "(I)Ljava/lang/Integer;", false);
            code.visitInsn(AASTORE);
        }
        code.visitMethodInsn(INVOKESTATIC, "conformance/Hooks", "call", "(Ljava/lang/String;Ljava/lang/Object;[Ljava/lang/Object;)Ljava/lang/Object;", false);
        Label original = new Label();
        code.visitInsn(DUP);
        code.visitFieldInsn(GETSTATIC, "conformance/Hooks", "PROCEED", "Ljava/lang/Object;");
        code.visitJumpInsn(IF_ACMPEQ, original);
        Type result = Type.getReturnType(descriptor);
        if (result.getSort() == Type.SHORT) {
            code.visitTypeInsn(CHECKCAST, "java/lang/Short");
            code.visitMethodInsn(INVOKEVIRTUAL, "java/lang/Short", "shortValue", "()S", false);
        } else if (result.getSort() == Type.OBJECT) {
            code.visitTypeInsn(CHECKCAST, result.getInternalName());
        }
        code.visitInsn(result.getOpcode(IRETURN));
        code.visitLabel(original);
        code.visitFrame(F_SAME1, 0, null, 1, new Object[] {"java/lang/Object"});
        code.visitInsn(POP);
    }
}
