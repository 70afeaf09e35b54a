import static org.apache.kafka.streams.CloseOptions.GroupMembershipOperation.LEAVE_GROUP;
import static org.apache.kafka.streams.CloseOptions.GroupMembershipOperation.REMAIN_IN_GROUP;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.DescribeStreamsGroupsOptions;
import org.apache.kafka.clients.admin.ListStreamsGroupOffsetsSpec;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.StreamsGroupDescription;
import org.apache.kafka.clients.admin.StreamsGroupSubtopologyDescription.TopicInfo;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.errors.InvalidStateStoreException;
import org.apache.kafka.tools.streams.StreamsGroupCommand;

/**
 * The life of a streams group, as its application, the admin client and kafka-streams-groups see it: BOOTSTRAP DIRECTORY.
 * See {@link Transcript}. It prints no epochs, and not which of two members has a task, because they depend on timing.
 */
public final class StreamsTranscript {
    /** One word for each partition of the input, and of the store. */
    private static final List<String> WORDS = List.of("a", "d");
    private static final Map<String, Object> DYNAMIC = Map.of("group.protocol", "streams");
    private static final Map<String, Object> STATIC = Map.of("group.protocol", "streams", "group.instance.id", "static");

    private final Admin admin;
    private final String bootstrap;
    private final Transcript transcript;
    private final String group;
    private final String input;
    private final StreamsApplication application;
    private long rounds;

    private StreamsTranscript(String bootstrap, Path state) {
        this.admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
        this.bootstrap = bootstrap;
        this.transcript = new Transcript("t" + UUID.randomUUID().toString().replace("-", ""), bootstrap);
        this.group = transcript.name("counter");
        this.input = transcript.name("words");
        this.application = new StreamsApplication(bootstrap, group, input, state);
    }

    public static void main(String[] arguments) {
        try {
            var life = new StreamsTranscript(arguments[0], Path.of(arguments[1]));
            life.create();
            life.inspect();
            life.migrate();
            life.restartStaticMember();
            life.delete();
        } catch (Exception failure) {
            failure.printStackTrace();
            // The application's threads would keep the program running.
            System.exit(1);
        }
    }

    private void create() throws Exception {
        section("a new group");
        Transcript.get(admin.createTopics(List.of(new NewTopic(input, WORDS.size(), (short) 1))).all());
        var standby = new AlterConfigOp(new ConfigEntry("streams.num.standby.replicas", "1"), AlterConfigOp.OpType.SET);
        var resource = new ConfigResource(ConfigResource.Type.GROUP, group);
        Transcript.get(admin.incrementalAlterConfigs(Map.of(resource, List.of(standby))).all());
        application.start("first", DYNAMIC);
        await("group", "[Streams streams Stable]", this::listed);
        count(false);
        transcript.call("topics", this::topics);
    }

    private void inspect() throws Exception {
        section("a live group");
        callAdmin();
        transcript.call("deleteStreamsGroups", () -> Transcript.get(admin.deleteStreamsGroups(List.of(group)).all()));
        tool("--list --state");
        for (String view : List.of("--state", "--members", "--offsets", "--topology")) {
            tool("--describe --group GROUP " + view);
        }
        tool("--reset-offsets --group GROUP --all-input-topics --to-earliest --execute");
        tool("--delete --group GROUP");
    }

    /** If a migration lost the offsets, the words would be counted again. */
    private void migrate() throws Exception {
        section("to the classic protocol");
        application.stop("first", LEAVE_GROUP);
        await("before", "[Streams streams Empty]", this::listed);
        application.start("first", Map.of("group.protocol", "classic"));
        await("after", "[Classic consumer Stable]", this::listed);
        count(false);
        transcript.call("describeStreamsGroups", this::described);

        section("from the classic protocol");
        application.stop("first", LEAVE_GROUP);
        await("before", "[Classic consumer Empty]", this::listed);
        // Its two threads have one endpoint.
        application.start("first", Map.of("group.protocol", "streams", "num.stream.threads", 2));
        application.start("second", STATIC);
        await("after", "[Streams streams Stable]", this::listed);
        await("members", "3 Stable", () -> described().members().size() + " " + described().groupState());
        count(true);
    }

    private void restartStaticMember() throws Exception {
        section("a static member restarts");
        String before = assignment();
        application.stop("second", REMAIN_IN_GROUP);
        await("paused", "[static-1]", () -> described().members().stream()
            .filter(member -> member.memberEpoch() == -2).flatMap(member -> member.instanceId().stream()).toList());
        application.start("second", STATIC);
        count(true);
        String after = assignment();
        transcript.call("epoch and tasks", () -> after.equals(before) ? "unchanged" : before + " became " + after);
    }

    private void delete() throws Exception {
        section("an empty group");
        application.stop("second", LEAVE_GROUP);
        application.stop("first", LEAVE_GROUP);
        await("group", "[Streams streams Empty]", this::listed);
        callAdmin();
        tool("--reset-offsets --group GROUP --all-input-topics --shift-by -1 --execute");
        transcript.call("offsets", this::offsets);
        tool("--delete-offsets --group GROUP --all-input-topics");
        transcript.call("offsets", this::offsets);
        tool("--delete --group GROUP --delete-all-internal-topics");
        await("group", "[]", this::listed);
        await("number of topics", "1", () -> topics().size());
        transcript.call("offsets", this::offsets);
    }

    /** Writes each word once more, and waits for its offsets and its counts. */
    private void count(boolean hasStandby) throws Exception {
        var serializer = new StringSerializer();
        try (var producer = new KafkaProducer<>(Login.settings(bootstrap), serializer, serializer)) {
            for (String word : WORDS) {
                producer.send(new ProducerRecord<>(input, word, word)).get();
            }
        }
        rounds++;
        await("committed", List.of(rounds, rounds, rounds, rounds).toString(), () ->
            committed().values().stream().map(OffsetAndMetadata::offset).toList());
        for (String word : WORDS) {
            await("count of " + word, rounds + " " + (hasStandby ? List.of(rounds) : List.of()), () -> {
                try {
                    return application.query(word);
                } catch (InvalidStateStoreException rebalancing) {
                    return rebalancing;
                }
            });
        }
    }

    private void callAdmin() throws Exception {
        StreamsGroupDescription found = described();
        transcript.call("describeStreamsGroups", () -> found.groupState() + " " + found.topologyEpoch() + " "
            + found.assignorName() + " " + Transcript.sorted(found.authorizedOperations()));
        found.subtopologies().forEach(part -> transcript.call("subtopology " + part.subtopologyId(), () ->
            part.sourceTopics() + " " + part.repartitionSinkTopics() + " " + shown(part.repartitionSourceTopics())
                + " " + shown(part.stateChangelogTopics())));
        found.members().forEach(member -> transcript.call("member", () -> List.of(member.clientId(), member.clientHost(),
            member.instanceId(), member.userEndpoint(), member.isClassic(), member.targetAssignment())));
        transcript.call("alterStreamsGroupOffsets", () -> Transcript.get(
            admin.alterStreamsGroupOffsets(group, Map.of(new TopicPartition(input, 0), new OffsetAndMetadata(2))).all()));
        transcript.call("deleteStreamsGroupOffsets", () -> Transcript.get(
            admin.deleteStreamsGroupOffsets(group, Set.of(new TopicPartition(group + "-counts-repartition", 1))).all()));
        transcript.call("listStreamsGroupOffsets", this::offsets);
    }

    private static List<String> shown(Map<String, TopicInfo> topics) {
        return topics.entrySet().stream().map(topic -> topic.getKey() + " " + topic.getValue().partitions() + " "
            + Transcript.sorted(topic.getValue().topicConfigs())).toList();
    }

    /** Prints the exit code and the sorted lines of kafka-streams-groups, without the random ids of members. */
    private void tool(String arguments) {
        section("kafka-streams-groups " + arguments);
        PrintStream out = System.out;
        var printed = new ByteArrayOutputStream();
        System.setOut(new PrintStream(printed, true));
        int code = StreamsGroupCommand.execute(
            ("--bootstrap-server " + bootstrap + " " + arguments.replace("GROUP", group)).split(" "));
        System.setOut(out);
        transcript.call("exit code", () -> code + printed.toString().lines().filter(line -> !line.isBlank())
            .map(line -> "\n" + line.strip().replaceAll(" +", " ").replaceAll(" [\\w-]{22} ", " ID "))
            .sorted().collect(Collectors.joining()));
    }

    private StreamsGroupDescription described() throws Exception {
        var options = new DescribeStreamsGroupsOptions().includeAuthorizedOperations(true);
        return Transcript.get(admin.describeStreamsGroups(List.of(group), options).all()).get(group);
    }

    private String assignment() throws Exception {
        StreamsGroupDescription found = described();
        return found.groupEpoch() + " "
            + found.members().stream().map(member -> member.clientId() + " " + member.assignment()).sorted().toList();
    }

    private List<String> listed() throws Exception {
        return Transcript.get(admin.listGroups().all()).stream().filter(found -> found.groupId().equals(group))
            .map(found -> found.type().orElseThrow() + " " + found.protocol() + " " + found.groupState().orElseThrow()).toList();
    }

    private Map<TopicPartition, OffsetAndMetadata> committed() throws Exception {
        return Transcript.get(admin.listStreamsGroupOffsets(Map.of(group, new ListStreamsGroupOffsetsSpec())).all()).get(group);
    }

    private List<String> offsets() throws Exception {
        return committed().entrySet().stream().map(entry -> entry.getKey() + "=" + entry.getValue().offset()).sorted().toList();
    }

    private List<String> topics() throws Exception {
        return Transcript.get(admin.listTopics().names()).stream().filter(transcript::isOurs).sorted().toList();
    }

    private void section(String name) {
        transcript.section(name, 88, 89);
    }

    /** Unlike {@link Transcript#await}, it fails if the time is up, because all later steps depend on it. */
    private void await(String what, String expected, Transcript.Call call) throws Exception {
        long end = System.nanoTime() + TimeUnit.MINUTES.toNanos(2);
        for (Object found = call.answer(); !expected.equals(found.toString()); found = call.answer()) {
            if (System.nanoTime() > end) {
                throw new IllegalStateException(what + " is " + found + " instead of " + expected);
            }
            Thread.sleep(200);
        }
        transcript.call(what, () -> expected);
    }
}
