import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.metrics.Gauge;
import org.apache.flink.metrics.Metric;
import org.apache.flink.metrics.MetricConfig;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.metrics.reporter.MetricReporter;
import org.apache.flink.metrics.reporter.MetricReporterFactory;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.Schema;
import org.apache.flink.table.api.Table;
import org.apache.flink.table.api.TableDescriptor;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.catalog.Column;
import org.apache.flink.util.ExceptionUtils;

/**
 * Runs queries in Flink SQL, one at a time, in a cluster inside this process.
 *
 * <p>Arguments: the address of Kafka, a directory for checkpoints, and settings as {@code key=value}. It reads
 * commands, and replies to each with {@code done} and one more line, which is empty or an error:
 *
 * <ul>
 *   <li>{@code start NAME KEY QUERY} reads the topics {@code NAME.bid} and so on, and writes {@code
 *       NAME.results}. The key is a list of columns, or empty if rows never change.
 *   <li>{@code await TOPIC=OFFSET ...} waits until the query has read up to these offsets, and makes a checkpoint.
 *   <li>{@code stop} cancels the query.
 * </ul>
 */
public final class Nexmark {
    private static final long POLL_MS = 20;
    /** A source sends its watermark every 200 ms. */
    private static final long WATERMARK_MS = 250;
    private static final long TIMEOUT_MS = 90_000;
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
    private final Configuration settings = new Configuration();
    private final MiniCluster cluster;
    private String name;
    private JobClient job;
    private CompletableFuture<?> end;

    private Nexmark(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        for (String host : List.of("rest.address", "rest.bind-address", "jobmanager.bind-host",
                "taskmanager.bind-host")) {
            settings.setString(host, "127.0.0.1");
        }
        settings.setString("rest.bind-port", "0");
        settings.setString("io.tmp.dirs", arguments[1]);
        settings.setString("parallelism.default", "1");
        settings.setString("pipeline.object-reuse", "true");
        settings.setString("restart-strategy.type", "none");
        settings.setString("execution.checkpointing.mode", "EXACTLY_ONCE");
        settings.setString("execution.checkpointing.interval", "10 s");
        settings.setString("metrics.reporter.offsets.factory.class", Offsets.class.getName());
        settings.setString("execution.checkpointing.dir", "file://" + arguments[1]);
        settings.setString("table.local-time-zone", "UTC");
        settings.setString("table.exec.sink.upsert-materialize", "NONE");
        for (int at = 2; at < arguments.length; at++) {
            String[] setting = arguments[at].split("=", 2);
            settings.setString(setting[0], setting[1]);
        }
        cluster = new MiniCluster(new MiniClusterConfiguration.Builder()
                .setConfiguration(settings).setNumSlotsPerTaskManager(1).build());
        cluster.start();
        URI rest = cluster.getRestAddress().get();
        settings.setString("execution.target", "remote");
        settings.setString("rest.port", Integer.toString(rest.getPort()));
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
                String[] words = line.split(" ", 4);
                switch (words[0]) {
                    case "start" -> start(words[1], words[2], words[3]);
                    case "await" -> await(line.split(" "));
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

    private void start(String name, String key, String query) {
        this.name = name;
        TableEnvironment tables = TableEnvironment.create(
                EnvironmentSettings.newInstance().inStreamingMode().withConfiguration(settings).build());
        String stream = "'connector' = 'kafka', 'scan.startup.mode' = 'earliest-offset', "
                + "'value.json.timestamp-format.standard' = 'ISO-8601'";
        tables.executeSql(source("person", "person", PERSON + TIME + WATERMARK, stream));
        tables.executeSql(source("auction", "auction", AUCTION + TIME + WATERMARK, stream));
        tables.executeSql(source("bid", "bid", BID + TIME + WATERMARK, stream));
        tables.executeSql(source("stamped_bid", "bid", BID + TIME + STAMP + STAMP_WATERMARK, stream));
        // The table never changes. Its source ends, so that the join does not wait for its watermark.
        tables.executeSql(source("side", "side", SIDE + STAMP + STAMP_WATERMARK,
                "'connector' = 'upsert-kafka', 'scan.bounded.mode' = 'latest-offset', "
                        + "'key.format' = 'raw'"));
        Table result = tables.sqlQuery(query);
        job = result.executeInsert(sink(result, key)).getJobClient().orElseThrow();
        end = job.getJobExecutionResult();
    }

    private String source(String table, String topic, String columns, String options) {
        return """
                CREATE TABLE %s (%s) WITH (%s, 'topic' = '%s.%s', 'value.format' = 'json',
                  'properties.bootstrap.servers' = '%s', 'properties.group.id' = '%s')
                """.formatted(table, columns, options, name, topic, bootstrap, name);
    }

    private TableDescriptor sink(Table result, String key) {
        List<String> keys = key.isEmpty() ? List.of() : List.of(key.split(","));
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
        }
        return sink.schema(schema.build())
                .option("topic", name + ".results")
                .option("value.format", "json")
                .option("properties.bootstrap.servers", bootstrap)
                .option("properties.transaction.timeout.ms", "600000")
                .option("sink.delivery-guarantee", "exactly-once")
                .option("sink.transactional-id-prefix", name)
                .build();
    }

    private void await(String[] words) throws Exception {
        long deadline = System.currentTimeMillis() + TIMEOUT_MS;
        for (int at = 1; at < words.length; at++) {
            String[] wanted = words[at].split("=");
            while (!Offsets.hasRead(wanted[0], Long.parseLong(wanted[1]))) {
                if (end.isDone() || System.currentTimeMillis() > deadline) {
                    end.getNow(null);
                    throw new IllegalStateException("the query has not read " + words[at]);
                }
                Thread.sleep(POLL_MS);
            }
        }
        Thread.sleep(WATERMARK_MS);
        cluster.triggerCheckpoint(job.getJobID()).get();
    }

    /**
     * How far the sources have read, from their metrics. The offsets in Kafka cannot show that: a source
     * without new records commits them up to ten seconds late.
     */
    public static final class Offsets implements MetricReporterFactory, MetricReporter {
        /** The offset of the last record of each source, with its topic. */
        private static final Map<Gauge<?>, String> SOURCES = new ConcurrentHashMap<>();

        static boolean hasRead(String topic, long end) {
            return SOURCES.containsValue(topic) && SOURCES.entrySet().stream()
                    .allMatch(it -> !it.getValue().equals(topic) || (Long) it.getKey().getValue() + 1 >= end);
        }

        @Override
        public MetricReporter createMetricReporter(Properties properties) {
            return this;
        }

        @Override
        public void notifyOfAddedMetric(Metric metric, String name, MetricGroup group) {
            if (name.equals("currentOffset")) {
                SOURCES.put((Gauge<?>) metric, group.getAllVariables().get("<topic>"));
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
            job.cancel().get();
        }
        job = null;
    }
}
