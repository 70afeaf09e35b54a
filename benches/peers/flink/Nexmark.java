import java.io.BufferedReader;
import java.io.File;
import java.io.InputStreamReader;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.metrics.Gauge;
import org.apache.flink.metrics.Metric;
import org.apache.flink.metrics.MetricConfig;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.metrics.reporter.MetricReporter;
import org.apache.flink.metrics.reporter.MetricReporterFactory;
import org.apache.flink.runtime.execution.ExecutionState;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.Schema;
import org.apache.flink.table.api.Table;
import org.apache.flink.table.api.TableDescriptor;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.catalog.Column;
import org.apache.flink.util.ExceptionUtils;
import org.apache.flink.util.FileUtils;

/**
 * Runs queries in Flink SQL, one at a time, in a cluster inside this process.
 *
 * <p>Arguments: the address of Kafka, a directory for checkpoints, and settings as {@code key=value}. It reads
 * commands, and replies to each with {@code done} and one more line, which is empty or an error:
 *
 * <ul>
 *   <li>{@code start NAME KEY SETTINGS QUERY} reads the topics {@code NAME.bid} and so on, and writes {@code
 *       NAME.results}. The key is a list of columns, or empty if rows never change. Both lists have commas.
 *   <li>{@code await TOPIC-PARTITION=OFFSET ...} waits until the query has read up to these offsets.
 *   <li>{@code checkpoint} makes a checkpoint, which commits the results.
 *   <li>{@code drain} advances the watermarks to the end of time, commits the results, and ends the query.
 *   <li>{@code stop} cancels the query if it still runs, and frees its memory.
 * </ul>
 */
public final class Nexmark {
    private static final long POLL_MS = 20;
    /** A source sends its watermark every 200 ms. */
    private static final long WATERMARK_MS = 250;
    private static final long TIMEOUT_MS = 180_000;
    private static final String MINI_BATCH = "table.exec.mini-batch.";
    private static final String TIME = "`dateTime` TIMESTAMP_LTZ(3), extra STRING, ";
    private static final String STAMP = "stamp TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL, ";
    private static final String WATERMARK = "WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND";
    private static final String STAMP_WATERMARK = "WATERMARK FOR stamp AS stamp - INTERVAL '4' SECOND";
    private static final String BID = "auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, ";
    private static final String PERSON =
            "id BIGINT, name STRING, emailAddress STRING, creditCard STRING, city STRING, state STRING, ";
    private static final String AUCTION = "id BIGINT, itemName STRING, description STRING, initialBid BIGINT, "
            + "reserve BIGINT, expires TIMESTAMP_LTZ(3), seller BIGINT, category BIGINT, ";
    private static final String SIDE = "id STRING, label STRING, PRIMARY KEY (id) NOT ENFORCED, ";

    private final String bootstrap;
    private final File savepoints;
    private final Configuration settings = new Configuration();
    private final MiniCluster cluster;
    private String name;
    private JobID job;
    private CompletableFuture<JobResult> end;

    private Nexmark(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        savepoints = new File(arguments[1], "savepoints");
        for (String host : List.of("rest.address", "rest.bind-address", "jobmanager.bind-host",
                "taskmanager.bind-host")) {
            settings.setString(host, "127.0.0.1");
        }
        settings.setString("rest.bind-port", "0");
        settings.setString("io.tmp.dirs", arguments[1]);
        // A cluster inside a process has less memory for window buffers and shuffles than a real one.
        settings.setString("taskmanager.memory.managed.size", "512 mb");
        settings.setString("taskmanager.memory.network.min", "128 mb");
        settings.setString("taskmanager.memory.network.max", "128 mb");
        settings.setString("pipeline.object-reuse", "true");
        settings.setString("restart-strategy.type", "none");
        settings.setString("execution.checkpointing.mode", "EXACTLY_ONCE");
        // Only commands cause checkpoints, so that their number does not depend on the machine's speed.
        settings.setString("execution.checkpointing.interval", "1000 d");
        settings.setString("metrics.reporter.offsets.factory.class", Offsets.class.getName());
        settings.setString("execution.checkpointing.dir", "file://" + arguments[1]);
        settings.setString("table.local-time-zone", "UTC");
        settings.setString("table.exec.sink.upsert-materialize", "NONE");
        apply(List.of(arguments).subList(2, arguments.length), settings);
        int slots = settings.get(CoreOptions.DEFAULT_PARALLELISM);
        cluster = new MiniCluster(new MiniClusterConfiguration.Builder()
                .setConfiguration(settings).setNumSlotsPerTaskManager(slots).build());
        cluster.start();
        URI rest = cluster.getRestAddress().get();
        settings.setString("execution.target", "remote");
        settings.setString("rest.port", Integer.toString(rest.getPort()));
    }

    private static void apply(List<String> settings, Configuration target) {
        for (String setting : settings) {
            String[] keyAndValue = setting.split("=", 2);
            target.setString(keyAndValue[0], keyAndValue[1]);
        }
    }

    private static List<String> list(String text) {
        return text.isEmpty() ? List.of() : List.of(text.split(","));
    }

    private static <T> T get(CompletableFuture<T> future) throws Exception {
        return future.get(TIMEOUT_MS, TimeUnit.MILLISECONDS);
    }

    public static void main(String[] arguments) {
        try {
            new Nexmark(arguments).serve();
        } catch (Exception error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(0);
    }

    private void serve() throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String failure = "";
            try {
                String[] words = line.split(" ", 5);
                switch (words[0]) {
                    case "start" -> start(words[1], list(words[2]), list(words[3]), words[4]);
                    case "await" -> await(line.split(" "));
                    case "checkpoint" -> checkpoint();
                    case "drain" -> drain();
                    case "stop" -> stop();
                    default -> throw new IllegalArgumentException("unknown command " + line);
                }
            } catch (Exception error) {
                Throwable cause = ExceptionUtils.findThrowable(error, it -> it.getCause() == null).orElse(error);
                failure = cause.toString().replace('\n', ' ');
            }
            System.out.println("done\n" + failure);
        }
    }

    private void start(String name, List<String> keys, List<String> defaults, String query) throws Exception {
        this.name = name;
        Configuration merged = new Configuration();
        apply(defaults, merged);
        merged.addAll(settings);
        TableEnvironment tables = TableEnvironment.create(
                EnvironmentSettings.newInstance().inStreamingMode().withConfiguration(merged).build());
        String stream = "'connector' = 'kafka', 'scan.startup.mode' = 'earliest-offset', "
                + "'value.json.timestamp-format.standard' = 'ISO-8601'";
        tables.executeSql(source("person", PERSON + TIME + WATERMARK, stream));
        tables.executeSql(source("auction", AUCTION + TIME + WATERMARK, stream));
        tables.executeSql(source("bid", BID + TIME + WATERMARK, stream));
        // The table never changes. Its source ends, so that the join does not wait for its watermark.
        tables.executeSql(source("side", SIDE + STAMP + STAMP_WATERMARK,
                "'connector' = 'upsert-kafka', 'scan.bounded.mode' = 'latest-offset', "
                        + "'key.format' = 'raw'"));
        Table result = tables.sqlQuery(query);
        job = result.executeInsert(sink(result, keys, merged)).getJobClient().orElseThrow().getJobID();
        end = cluster.requestJobResult(job);
        awaitThat("started", this::hasStarted);
    }

    /** A checkpoint fails while a task is starting, even if the sources already read. */
    private boolean hasStarted() throws Exception {
        var graph = get(cluster.getExecutionGraph(job));
        for (var task : graph.getAllExecutionVertices()) {
            if (!List.of(ExecutionState.RUNNING, ExecutionState.FINISHED).contains(task.getExecutionState())) {
                return false;
            }
        }
        return graph.getState() == JobStatus.RUNNING;
    }

    private String source(String table, String columns, String options) {
        return """
                CREATE TABLE %s (%s) WITH (%s, 'topic' = '%s.%s', 'value.format' = 'json',
                  'properties.bootstrap.servers' = '%s', 'properties.group.id' = '%s')
                """.formatted(table, columns, options, name, table, bootstrap, name);
    }

    private TableDescriptor sink(Table result, List<String> keys, Configuration merged) {
        Schema.Builder schema = Schema.newBuilder();
        for (Column column : result.getResolvedSchema().getColumns()) {
            boolean isNullable = !keys.contains(column.getName());
            schema.column(column.getName(),
                    column.getDataType().getLogicalType().copy(isNullable).asSerializableString());
        }
        TableDescriptor.Builder sink = TableDescriptor.forConnector(keys.isEmpty() ? "kafka" : "upsert-kafka");
        if (!keys.isEmpty()) {
            schema.primaryKey(keys);
            sink.option("key.format", "json");
            // Rankings have no mini-batches, but the sink can omit their interim rows.
            if (Boolean.parseBoolean(merged.getString(MINI_BATCH + "enabled", "false"))) {
                sink.option("sink.buffer-flush.max-rows", merged.getString(MINI_BATCH + "size", ""));
                sink.option("sink.buffer-flush.interval", merged.getString(MINI_BATCH + "allow-latency", ""));
            }
        }
        return sink.schema(schema.build())
                .option("topic", name + ".results")
                .option("value.format", "json")
                .option("properties.bootstrap.servers", bootstrap)
                .option("properties.transaction.timeout.ms", "600000")
                // Large batches cost less, and no result is readable before the next checkpoint anyway.
                .option("properties.batch.size", "262144")
                .option("properties.linger.ms", "100")
                .option("sink.delivery-guarantee", "exactly-once")
                .option("sink.transactional-id-prefix", name)
                .build();
    }

    private void await(String[] words) throws Exception {
        for (int at = 1; at < words.length; at++) {
            String[] wanted = words[at].split("=");
            awaitThat("read " + words[at], () -> Offsets.hasRead(wanted[0], Long.parseLong(wanted[1])));
        }
    }

    private void awaitThat(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.currentTimeMillis() + TIMEOUT_MS;
        while (!condition.call()) {
            if (end.isDone()) {
                awaitSuccess();
            }
            if (System.currentTimeMillis() > deadline) {
                throw new IllegalStateException("the query has not " + what);
            }
            Thread.sleep(POLL_MS);
        }
    }

    private void checkpoint() throws Exception {
        Thread.sleep(WATERMARK_MS);
        get(cluster.triggerCheckpoint(job));
    }

    private void drain() throws Exception {
        get(cluster.stopWithSavepoint(job, savepoints.toURI().toString(), true, SavepointFormatType.NATIVE));
        awaitSuccess();
    }

    /** Waits for the end of the query, and throws the cause if it has failed. */
    private void awaitSuccess() throws Exception {
        get(end).toJobExecutionResult(getClass().getClassLoader());
    }

    /**
     * How far the sources have read, from their metrics. The offsets in Kafka cannot show that: a source
     * commits them only after a checkpoint.
     */
    public static final class Offsets implements MetricReporterFactory, MetricReporter {
        /** The offset of the last record that a source has read from a partition, with that partition. */
        private static final Map<Gauge<?>, String> SOURCES = new ConcurrentHashMap<>();

        static boolean hasRead(String tp, long end) {
            return SOURCES.containsValue(tp) && SOURCES.entrySet().stream()
                    .allMatch(it -> !it.getValue().equals(tp) || (Long) it.getKey().getValue() + 1 >= end);
        }

        @Override
        public MetricReporter createMetricReporter(Properties properties) {
            return this;
        }

        @Override
        public void notifyOfAddedMetric(Metric metric, String name, MetricGroup group) {
            if (name.equals("currentOffset")) {
                Map<String, String> variables = group.getAllVariables();
                SOURCES.put((Gauge<?>) metric, variables.get("<topic>") + "-" + variables.get("<partition>"));
            }
        }

        @Override
        public void notifyOfRemovedMetric(Metric metric, String name, MetricGroup group) {
            SOURCES.remove(metric);
        }

        @Override
        public void open(MetricConfig config) {}

        @Override
        public void close() {}
    }

    private void stop() throws Exception {
        if (job != null && !end.isDone()) {
            get(cluster.cancelJob(job));
            get(end);
        }
        job = null;
        FileUtils.deleteDirectory(savepoints);
        // The next query must not pay for collecting the state of this one.
        System.gc();
    }
}
