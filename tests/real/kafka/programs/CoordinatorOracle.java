import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.security.Provider;
import java.security.SecureRandomSpi;
import java.security.Security;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.errors.UnknownMemberIdException;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.network.ClientInformation;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.RequestContext;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.security.auth.KafkaPrincipal;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.utils.LogContext;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.coordinator.common.runtime.*;
import org.apache.kafka.coordinator.group.*;
import org.apache.kafka.coordinator.group.api.assignor.*;
import org.apache.kafka.coordinator.group.assignor.RangeAssignor;
import org.apache.kafka.coordinator.group.assignor.SimpleAssignor;
import org.apache.kafka.coordinator.group.assignor.UniformAssignor;
import org.apache.kafka.coordinator.group.metrics.GroupCoordinatorMetrics;
import org.apache.kafka.coordinator.group.modern.MemberAssignmentImpl;
import org.apache.kafka.timeline.SnapshotRegistry;

/**
 * Runs Kafka's GroupCoordinatorShard on virtual time. Each line of standard input is a JSON command, and each line of
 * standard output is its result. See tests/foreign/test_group_coordinator.py and test_share_group_coordinator.py.
 */
public class CoordinatorOracle {
    static final HexFormat HEX = HexFormat.of();
    static final GroupCoordinatorRecordSerde SERDE = new GroupCoordinatorRecordSerde();
    static final long LATEST = Long.MAX_VALUE;
    static final Map<String, Timeout> timeouts = new TreeMap<>();
    static final Deque<Runnable> tasks = new ArrayDeque<>();
    static GroupCoordinatorShard shard;
    static Image image = new Image(Map.of(), 0);
    static JsonNode command;
    static long nowMs, offset;
    static Map<String, Object> responses;
    static List<Object> records, assignments, expired;

    record Timeout(long deadlineMs, CoordinatorTimer.TimeoutOperation<Void, CoordinatorRecord> operation) {}

    record Topic(String name, Uuid id, int partitionCount) implements CoordinatorMetadataImage.TopicMetadata {
        public List<String> partitionRacks(int partition) { return new ArrayList<>(); }
    }

    record Delta(Collection<Uuid> createdTopicIds, Collection<Uuid> changedTopicIds, Set<Uuid> deletedTopicIds,
                 CoordinatorMetadataImage image) implements CoordinatorMetadataDelta {}

    record Image(Map<Uuid, Topic> topics, long version) implements CoordinatorMetadataImage {
        public Set<Uuid> topicIds() { return topics.keySet(); }
        public Set<String> topicNames() { return new HashSet<>(topics.values().stream().map(Topic::name).toList()); }
        public Optional<TopicMetadata> topicMetadata(Uuid id) { return Optional.ofNullable(topics.get(id)); }
        public Optional<TopicMetadata> topicMetadata(String name) {
            return topics.values().stream().filter(topic -> topic.name.equals(name)).findAny().map(topic -> topic);
        }
        public CoordinatorMetadataDelta emptyDelta() { return new Delta(Set.of(), Set.of(), Set.of(), this); }
        public boolean isEmpty() { return topics.isEmpty(); }
    }

    static class Clock implements Time, CoordinatorTimer<Void, CoordinatorRecord> {
        public long milliseconds() { return nowMs; }
        public long nanoseconds() { return nowMs * 1_000_000; }
        public void sleep(long ms) { throw new UnsupportedOperationException(); }
        public void waitObject(Object on, java.util.function.Supplier<Boolean> condition, long deadlineMs) { sleep(0); }
        public void schedule(String key, long delay, TimeUnit unit, boolean retry, TimeoutOperation<Void, CoordinatorRecord> op) {
            timeouts.put(key, new Timeout(nowMs + unit.toMillis(delay), op));
        }
        public void schedule(String key, long delay, TimeUnit unit, boolean retry, long backoff, TimeoutOperation<Void, CoordinatorRecord> op) {
            schedule(key, delay, unit, retry, op);
        }
        public void scheduleIfAbsent(String key, long delay, TimeUnit unit, boolean retry, TimeoutOperation<Void, CoordinatorRecord> op) {
            if (!isScheduled(key)) schedule(key, delay, unit, retry, op);
        }
        public void cancel(String key) { timeouts.remove(key); }
        public boolean isScheduled(String key) { return timeouts.containsKey(key); }
    }

    /** Runs each task right after the request that scheduled it. */
    static class Executor implements CoordinatorExecutor<CoordinatorRecord> {
        public <R> boolean schedule(String key, TaskRunnable<R> task, TaskOperation<CoordinatorRecord, R> operation) {
            return tasks.add(() -> {
                try {
                    commit(operation.onComplete(task.run(), null));
                } catch (Throwable error) {
                    throw new IllegalStateException(error);
                }
            });
        }
        public boolean isScheduled(String key) { return false; }
        public void cancel(String key) {}
    }

    /** Makes generated member ids equal in both coordinators. */
    public static class GivenBytes extends SecureRandomSpi {
        protected void engineNextBytes(byte[] bytes) {
            if (bytes.length == 16 && command != null) ByteBuffer.wrap(bytes).put(bytes(command.get("uuid")));
        }
        protected void engineSetSeed(byte[] seed) {}
        protected byte[] engineGenerateSeed(int size) { return new byte[size]; }
    }

    /** Reports what Kafka's assignor computes, but returns the target in the command, so that epochs stay comparable. */
    abstract static class GivenTarget implements ConsumerGroupPartitionAssignor {
        final PartitionAssignor real;
        GivenTarget(PartitionAssignor real) { this.real = real; }
        public String name() { return real.name(); }
        public GroupAssignment assign(GroupSpec spec, SubscribedTopicDescriber topics) {
            Map<String, Object> before = new HashMap<>(), after = new HashMap<>();
            Map<String, MemberAssignment> given = new HashMap<>();
            for (String member : spec.memberIds()) {
                before.put(member, names(spec.memberAssignment(member)));
                Map<Uuid, Set<Integer>> partitions = new HashMap<>();
                command.path("targets").path(member).fields().forEachRemaining(topic -> topic.getValue().forEach(
                    index -> partitions.computeIfAbsent(uuid(topic.getKey()), id -> new HashSet<>()).add(index.asInt())));
                given.put(member, new MemberAssignmentImpl(partitions));
            }
            String failure = "";
            try {
                real.assign(spec, topics).members().forEach((member, assignment) -> after.put(member, names(assignment)));
            } catch (PartitionAssignorException | ArrayIndexOutOfBoundsException error) {
                failure = error.toString();
            }
            assignments.add(Map.of("assignor", name(), "before", before, "after", after, "failure", failure,
                "homogeneous", spec.subscriptionType() == SubscriptionType.HOMOGENEOUS));
            return new GroupAssignment(given);
        }
        static List<String> names(MemberAssignment assignment) {
            List<String> names = new ArrayList<>();
            assignment.partitions().forEach((id, found) -> found.forEach(index -> names.add(
                HEX.toHexDigits(id.getMostSignificantBits()) + HEX.toHexDigits(id.getLeastSignificantBits()) + "-" + index)));
            return names;
        }
    }

    public static class Uniform extends GivenTarget { public Uniform() { super(new UniformAssignor()); } }

    public static class Range extends GivenTarget { public Range() { super(new RangeAssignor()); } }

    public static class Simple extends GivenTarget implements ShareGroupPartitionAssignor {
        public Simple() { super(new SimpleAssignor()); }
    }

    static byte[] bytes(JsonNode hex) { return HEX.parseHex(hex.asText()); }

    static Uuid uuid(String hex) {
        return new Uuid(HexFormat.fromHexDigitsToLong(hex, 0, 16), HexFormat.fromHexDigitsToLong(hex, 16, 32));
    }

    static <T> T commit(CoordinatorResult<T, CoordinatorRecord> result) {
        for (CoordinatorRecord record : result.records()) {
            if (result.replayRecords()) shard.replay(offset++, -1L, (short) -1, record);
            byte[] value = SERDE.serializeValue(record);
            records.add(Arrays.asList(HEX.formatHex(SERDE.serializeKey(record)), value == null ? null : HEX.formatHex(value)));
        }
        if (result.appendFuture() != null) result.appendFuture().complete(null);
        return result.response();
    }

    static void load() {
        Map<String, Object> settings = new HashMap<>();
        command.get("settings").fields().forEachRemaining(entry -> settings.put(entry.getKey(), entry.getValue().asText()));
        settings.put("group.consumer.assignors", List.of(Uniform.class.getName(), Range.class.getName()));
        settings.put("group.share.assignors", List.of(Simple.class.getName()));
        timeouts.clear();
        Clock clock = new Clock();
        shard = new GroupCoordinatorShard.Builder(GroupCoordinatorConfig.fromProps(settings), new GroupConfigManager(Map.of()))
            .withAuthorizerPlugin(Optional.empty()).withSnapshotRegistry(new SnapshotRegistry(new LogContext()))
            .withTime(clock).withTimer(clock).withExecutor(new Executor()).withCoordinatorMetrics(new GroupCoordinatorMetrics())
            .withTopicPartition(new TopicPartition("__consumer_offsets", 0)).build();
        for (JsonNode record : command.get("log")) {
            ByteBuffer value = record.get(1).isNull() ? null : ByteBuffer.wrap(bytes(record.get(1)));
            shard.replay(offset++, -1L, (short) -1, SERDE.deserialize(ByteBuffer.wrap(bytes(record.get(0))), value));
        }
        shard.onLoaded(image);
    }

    static void setTopics() {
        Map<Uuid, Topic> topics = new HashMap<>();
        for (JsonNode topic : command.get("topics")) {
            Uuid id = uuid(topic.get(1).asText());
            topics.put(id, new Topic(topic.get(0).asText(), id, topic.get(2).asInt()));
        }
        Image old = image;
        image = new Image(topics, command.get("version").asLong());
        Set<Uuid> created = new HashSet<>(topics.keySet()), deleted = new HashSet<>(old.topicIds());
        created.removeAll(old.topicIds());
        deleted.removeAll(topics.keySet());
        List<Uuid> changed = topics.keySet().stream().filter(id -> !topics.get(id).equals(old.topics.get(id))).toList();
        if (shard != null) shard.onNewMetadataImage(image, new Delta(created, changed, deleted, old));
    }

    /** Fires the timers that are due. Adds the key and deadline of each timer that writes records to `expired`. */
    static void runUntil(long endMs) {
        while (true) {
            var next = timeouts.entrySet().stream().min(Comparator.comparingLong(entry -> entry.getValue().deadlineMs));
            if (next.isEmpty() || next.get().getValue().deadlineMs > endMs) break;
            String key = next.get().getKey();
            Timeout timeout = timeouts.remove(key);
            nowMs = timeout.deadlineMs;
            var result = timeout.operation.generateRecords();
            if (!result.records().isEmpty()) expired.add(List.of(key, nowMs));
            commit(result);
        }
        nowMs = endMs;
    }

    static void request() throws Exception {
        ApiKeys api = ApiKeys.forId(command.get("api").asInt());
        short version = (short) command.get("version").asInt();
        String ticket = command.get("ticket").asText();
        RequestContext context = new RequestContext(new RequestHeader(api, version, "c", 0), "", InetAddress.getByAddress(new byte[4]),
            KafkaPrincipal.ANONYMOUS, new ListenerName("PLAINTEXT"), SecurityProtocol.PLAINTEXT, ClientInformation.EMPTY, false);
        ByteBuffer frame = ByteBuffer.wrap(bytes(command.get("frame")));
        RequestHeader.parse(frame);
        ApiMessage request = api.messageType.newRequest();
        request.read(new ByteBufferAccessor(frame), version);
        try {
            handle(context, request).thenAccept(response -> responses.put(
                ticket, HEX.formatHex(MessageUtil.byteBufferToArray(MessageUtil.toByteBufferAccessor(response, version).buffer()))));
        } catch (ApiException error) {
            responses.put(ticket, Errors.forException(error).code());
        }
        while (!tasks.isEmpty()) tasks.remove().run();
    }

    static CompletableFuture<? extends ApiMessage> handle(RequestContext context, ApiMessage request) {
        if (request instanceof JoinGroupRequestData join) {
            CompletableFuture<JoinGroupResponseData> response = new CompletableFuture<>();
            commit(shard.classicGroupJoin(context, join, response));
            return response;
        }
        if (request instanceof SyncGroupRequestData sync) {
            CompletableFuture<SyncGroupResponseData> response = new CompletableFuture<>();
            commit(shard.classicGroupSync(context, sync, response));
            return response;
        }
        return CompletableFuture.completedFuture(respond(context, request));
    }

    /** Completes the initialization of share state right after the heartbeat that starts it. */
    static ApiMessage shareHeartbeat(RequestContext context, ShareGroupHeartbeatRequestData request) {
        var result = commit(shard.shareGroupHeartbeat(context, request));
        Map<Uuid, Set<Integer>> partitions = new HashMap<>();
        result.getValue().ifPresent(wanted -> wanted.groupTopicPartitionData().topicsData().forEach(topic -> topic.partitions().forEach(
            one -> partitions.computeIfAbsent(topic.topicId(), id -> new HashSet<>()).add(one.partition()))));
        commit(shard.initializeShareGroupState(request.groupId(), partitions));
        return result.getKey();
    }

    /** The shard throws if it has no such group. Clients get that error once per member, from GroupCoordinatorService. */
    static ApiMessage leave(RequestContext context, LeaveGroupRequestData request) {
        try {
            return commit(shard.classicGroupLeave(context, request));
        } catch (UnknownMemberIdException error) {
            LeaveGroupResponseData response = new LeaveGroupResponseData();
            for (var member : request.members()) {
                response.members().add(new LeaveGroupResponseData.MemberResponse().setErrorCode(Errors.forException(error).code())
                    .setMemberId(member.memberId()).setGroupInstanceId(member.groupInstanceId()));
            }
            return response;
        }
    }

    static ApiMessage respond(RequestContext context, ApiMessage request) {
        if (request instanceof ShareGroupHeartbeatRequestData r) return shareHeartbeat(context, r);
        if (request instanceof ShareGroupDescribeRequestData r)
            return new ShareGroupDescribeResponseData().setGroups(shard.shareGroupDescribe(r.groupIds(), LATEST));
        if (request instanceof ConsumerGroupHeartbeatRequestData r) return commit(shard.consumerGroupHeartbeat(context, r));
        if (request instanceof HeartbeatRequestData r) return commit(shard.classicGroupHeartbeat(context, r));
        if (request instanceof LeaveGroupRequestData r) return leave(context, r);
        if (request instanceof OffsetCommitRequestData r) return commit(shard.commitOffset(context, r));
        if (request instanceof TxnOffsetCommitRequestData r) return commit(shard.commitTransactionalOffset(context, r));
        if (request instanceof OffsetDeleteRequestData r) return commit(shard.deleteOffsets(context, r));
        if (request instanceof OffsetFetchRequestData r)
            return new OffsetFetchResponseData().setGroups(List.of(shard.fetchOffsets(r.groups().get(0), LATEST)));
        if (request instanceof DeleteGroupsRequestData r)
            return new DeleteGroupsResponseData().setResults(commit(shard.deleteGroups(context, r.groupsNames())));
        if (request instanceof ListGroupsRequestData r)
            return new ListGroupsResponseData().setGroups(shard.listGroups(r.statesFilter(), r.typesFilter(), LATEST));
        if (request instanceof DescribeGroupsRequestData r)
            return new DescribeGroupsResponseData().setGroups(shard.describeGroups(context, r.groups(), LATEST));
        List<String> groupIds = ((ConsumerGroupDescribeRequestData) request).groupIds();
        return new ConsumerGroupDescribeResponseData().setGroups(shard.consumerGroupDescribe(groupIds, LATEST));
    }

    public static void main(String[] arguments) throws Exception {
        Provider provider = new Provider("given", "1", "") {};
        provider.put("SecureRandom.given", GivenBytes.class.getName());
        Security.insertProviderAt(provider, 1);
        ObjectMapper json = new ObjectMapper();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            command = json.readTree(line);
            responses = new HashMap<>();
            records = new ArrayList<>();
            assignments = new ArrayList<>();
            expired = new ArrayList<>();
            String failure = "";
            try {
                switch (command.get("do").asText()) {
                    case "load" -> { nowMs = command.get("now").asLong(); load(); }
                    case "topics" -> setTopics();
                    case "wait" -> runUntil(command.get("now").asLong());
                    default -> request();
                }
            } catch (RuntimeException error) {
                failure = error + " at " + error.getStackTrace()[0];
            }
            System.out.println(json.writeValueAsString(
                Map.of("responses", responses, "records", records, "assignments", assignments, "expired", expired, "failure", failure)));
        }
    }
}
