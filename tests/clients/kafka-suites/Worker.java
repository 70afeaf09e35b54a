package vltava;

import java.io.*;
import java.lang.reflect.*;
import java.util.*;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.TestTemplate;
import org.junit.jupiter.api.extension.*;
import org.junit.platform.commons.annotation.Testable;
import org.junit.platform.commons.support.*;
import org.junit.platform.commons.util.ReflectionUtils;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.*;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/** Runs the test methods in each line of its input. With classes as arguments, it only lists their methods. */
public final class Worker implements TestExecutionListener, ExecutionCondition {
    /** The reason for skipping a case that gets no result. */
    public static final String NOT_SELECTED = "not selected";
    private static final LinkedBlockingQueue<String> input = new LinkedBlockingQueue<>();
    private static PrintStream events;
    private static volatile String inside;

    /** A test needs the internals of Kafka's broker. That is noted at once, since the test may catch this. */
    public static final class InsideBroker extends Error {
        public InsideBroker(String what) {
            super(what);
            inside = what;
        }
    }

    public static void main(String[] classes) throws Exception {
        for (String name : classes) {
            Class<?> type = Class.forName(name, false, Worker.class.getClassLoader());
            if (Modifier.isAbstract(type.getModifiers())) continue;
            for (Method method : AnnotationSupport.findAnnotatedMethods(type, Testable.class, HierarchyTraversalMode.TOP_DOWN)) {
                System.out.println(ReflectionUtils.getFullyQualifiedMethodName(type, method).replace(" ", ""));
            }
        }
        if (classes.length > 0) return;
        events = new PrintStream(new FileOutputStream(System.getProperty("vltava.events")), true, "UTF-8");
        Thread reader = new Thread(() -> {
            new BufferedReader(new InputStreamReader(System.in)).lines().forEach(input::add);
            // The input ends only if the parent process was killed.
            ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly);
            Runtime.getRuntime().halt(1);
        });
        reader.setDaemon(true);
        reader.start();
        // Kafka's filter would silently drop the tests that it marks as flaky.
        var launcher = LauncherFactory.create(LauncherConfig.builder().enablePostDiscoveryFilterAutoRegistration(false).build());
        while (true) {
            var methods = Arrays.stream(input.take().split(" ")).map(DiscoverySelectors::selectMethod).toList();
            launcher.execute(LauncherDiscoveryRequestBuilder.request().selectors(methods).build(), new Worker());
            boolean hasLeaks = ProcessHandle.current().children().findAny().isPresent()
                || Thread.getAllStackTraces().keySet().stream().anyMatch(it -> it.getName().matches("kafka-.*|consumer_.*|.*StreamThread.*"));
            report("idle", hasLeaks ? "leaks" : "clean");
        }
    }

    public static void report(String... fields) {
        events.println(String.join("\t", Arrays.stream(fields).map(it -> it.replaceAll("[\\p{Cc}\\p{Z}]+", " ")).toList()));
    }

    /** Names a case in the same way on both brokers and in every run. */
    private static String name(String type, String method, String displayName) {
        String arguments = displayName.replace("\"", "").replaceFirst("^" + method + "(\\(.*?\\))?[. ]?", "");
        return (type + "#" + method + " " + arguments.replaceAll(" Type=Raft.*|@\\p{XDigit}{5,8}", "")).strip();
    }

    private static String name(TestIdentifier test) {
        return test.getSource().map(source -> source instanceof MethodSource method
            ? name(method.getClassName(), method.getMethodName(), test.getDisplayName())
            : ((ClassSource) source).getClassName()).orElse(test.getDisplayName());
    }

    @Override public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
        Method method = context.getTestMethod().orElse(null);
        boolean isInvocation = context.getUniqueId().contains("[test-template-invocation:");
        if (method != null && (isInvocation || !AnnotationSupport.isAnnotated(method, TestTemplate.class))) {
            report("ask", name(context.getRequiredTestClass().getName(), method.getName(), context.getDisplayName()));
            if (Nodes.unchecked(input::take).equals("skip")) return ConditionEvaluationResult.disabled(NOT_SELECTED);
        }
        return ConditionEvaluationResult.enabled("selected");
    }

    @Override public void executionSkipped(TestIdentifier test, String reason) {
        if (!reason.equals(NOT_SELECTED)) report("result", "disabled", name(test), reason);
    }

    @Override public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        result.getThrowable().ifPresent(Throwable::printStackTrace);
        String reason = result.getThrowable().map(Throwable::toString).orElse("");
        String status = switch (result.getStatus()) {
            case SUCCESSFUL -> "passed";
            case ABORTED -> "disabled";
            case FAILED -> "failed";
        };
        if (inside != null) report("result", "inside", name(test), inside);
        else if (test.isTest() || !reason.isEmpty()) report("result", status, name(test), reason);
        else report("completed", name(test));
        inside = null;
    }
}
