import static java.nio.charset.StandardCharsets.UTF_8;

import module java.base;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.processor.PunctuationType;
import org.apache.kafka.streams.processor.api.*;
import org.apache.kafka.streams.processor.api.Record;
import org.apache.kafka.streams.state.*;

/**
 * Merges the topics SITE.STREAM of all sites into one topic for each stream, exactly once, and without the copies that
 * Cistern has resent. The options are in merge.properties. See docs/guides/consumers.md.
 *
 * <pre>
 * plant-1.mqtt ─┐
 * plant-2.mqtt ─┴─▶ AddSite ─▶ repartition ─▶ DropCopies ─▶ merged-mqtt
 * </pre>
 *
 * <p>A site can write anything into its own topic, so only the topic's name is trusted.
 */
public class MergeSites {
  static final int PARTITIONS = 12; // Kafka Streams refuses to start if this changes
  static final int MAX_RECORD_BYTES = 2_000_000; // about twice the limit of a gateway, and of a default topic
  static final long MAX_BATCH_BYTES = 2 << 20; // leaves room for the batch's header, and for compression that expands
  static final Duration MAX_CLOCK_ERROR = Duration.ofMinutes(15);

  /** The lowest limits with which a topic accepts every record that this job writes. */
  static final Map<String, Long> TOPIC_LIMITS = Map.of(
      "max.message.bytes", MAX_BATCH_BYTES,
      "message.timestamp.before.max.ms", Long.MAX_VALUE,
      "message.timestamp.after.max.ms", Duration.ofHours(1).toMillis());

  static Topology topology(Pattern inputs, String output, Duration remember) {
    var builder = new StreamsBuilder();
    builder.addStateStore(Stores.keyValueStoreBuilder(Stores.persistentKeyValueStore("ids"), Serdes.Bytes(), Serdes.Long()));
    builder.stream(inputs, Consumed.<byte[], byte[]>with(MergeSites::timestamp))
        .process(AddSite::new)
        // The first step has as many tasks as the largest input has partitions. With a store there, a new site with
        // more partitions would stop the job, because the store's changelog topic would no longer match.
        .repartition(Repartitioned.<byte[], byte[]>as("by-key").withNumberOfPartitions(PARTITIONS))
        .processValues(() -> new DropCopies(remember), "ids")
        .to(output);
    return builder.build();
  }

  /**
   * Returns the record's timestamp, unless it is negative or far ahead. Kafka Streams would drop the former. A broker
   * would reject the latter, or it would close the windows of all sites in the consumers of the output.
   */
  static long timestamp(ConsumerRecord<Object, Object> record, long partitionTime) {
    long now = System.currentTimeMillis();
    if (record.timestamp() >= 0 && record.timestamp() <= now + MAX_CLOCK_ERROR.toMillis()) {
      return record.timestamp();
    }
    if (record.headers().lastHeader("cistern.time") == null) {
      record.headers().add("cistern.time", Long.toString(record.timestamp()).getBytes(UTF_8));
    }
    return now;
  }

  /** Takes the site from the topic's name, and puts it into the header cistern.site and in front of the key. */
  static class AddSite extends ContextualProcessor<byte[], byte[], byte[], byte[]> {
    @Override
    public void process(Record<byte[], byte[]> record) {
      RecordMetadata source = context().recordMetadata().orElseThrow();
      String site = source.topic().substring(0, source.topic().indexOf('.'));
      record.headers().remove("cistern.site").add("cistern.site", site.getBytes(UTF_8));

      var key = new ByteArrayOutputStream();
      key.writeBytes((site + "/").getBytes(UTF_8)); // a topic's name has no slash, so sites never share a key
      key.writeBytes(Objects.requireNonNullElse(record.key(), new byte[0]));

      long size = key.size() + framedSize(record.value());
      for (Header header : record.headers()) {
        size += framedSize(header.key().getBytes(UTF_8)) + framedSize(header.value());
      }
      if (size > MAX_RECORD_BYTES) {
        System.err.printf("skipped %s/%d at offset %d: it has %d bytes, and the limit is %d%n",
            source.topic(), source.partition(), source.offset(), size, MAX_RECORD_BYTES);
        return;
      }
      context().forward(record.withKey(key.toByteArray()));
    }

    /** Includes the field's length, a varint of up to 5 bytes. */
    static long framedSize(byte[] field) {
      return 5L + (field == null ? 0 : field.length);
    }
  }

  /**
   * Drops a record if one with the same key and cistern.id has passed. The key has the site, so that no site can
   * suppress the records of another.
   *
   * <p>The store maps a hash of both to the time when it was first seen. That time counts the seconds for which the
   * task has run. So IDs expire neither because of timestamps, nor while the job is down and their copies are waiting.
   */
  static class DropCopies extends ContextualFixedKeyProcessor<byte[], byte[], byte[]> {
    static final Bytes CLOCK = Bytes.wrap("clock".getBytes(UTF_8)); // shorter than a hash, and never old enough to expire
    static final int HASH_BYTES = 16;

    final long rememberSeconds;
    KeyValueStore<Bytes, Long> ids;
    long now;

    DropCopies(Duration remember) {
      rememberSeconds = remember.toSeconds();
    }

    @Override
    public void init(FixedKeyProcessorContext<byte[], byte[]> context) {
      super.init(context);
      ids = context.getStateStore("ids");
      now = Objects.requireNonNullElse(ids.get(CLOCK), 0L);
      context.schedule(Duration.ofSeconds(1), PunctuationType.WALL_CLOCK_TIME, _ -> {
        ids.put(CLOCK, ++now);
        expire();
      });
    }

    @Override
    public void process(FixedKeyRecord<byte[], byte[]> record) {
      Header id = record.headers().lastHeader("cistern.id");
      boolean hasId = id != null && id.value() != null && id.value().length > 0;
      if (!hasId || ids.putIfAbsent(hash(record.key(), id.value()), now) == null) {
        context().forward(record);
      }
    }

    /** Checks one slice of the hashes, so that it never takes long. All slices take a tenth of an ID's lifetime. */
    void expire() {
      long slices = Math.max(1, rememberSeconds / 10);
      long width = Long.divideUnsigned(-1L, slices);
      long first = now % slices * width;
      try (var slice = ids.range(prefix(first), prefix(first + width))) {
        slice.forEachRemaining(id -> {
          if (now - id.value > rememberSeconds) {
            ids.delete(id.key);
          }
        });
      }
    }

    static Bytes prefix(long unsigned) {
      return Bytes.wrap(ByteBuffer.allocate(Long.BYTES).putLong(unsigned).array());
    }

    static Bytes hash(byte[] key, byte[] id) {
      var both = ByteBuffer.allocate(Integer.BYTES + key.length + id.length).putInt(key.length).put(key).put(id);
      try {
        return Bytes.wrap(Arrays.copyOf(MessageDigest.getInstance("SHA-256").digest(both.array()), HASH_BYTES));
      } catch (NoSuchAlgorithmException e) {
        throw new AssertionError("every JDK has SHA-256", e);
      }
    }
  }

  /** Creates an output topic, or exits if the existing one would reject, restamp or delete records unexpectedly. */
  static void prepareOutput(Admin admin, String topic) throws ExecutionException, InterruptedException {
    if (!admin.listTopics().names().get().contains(topic)) {
      var options = new HashMap<>(Map.of("retention.ms", "-1", "message.timestamp.type", "CreateTime"));
      TOPIC_LIMITS.forEach((name, limit) -> options.put(name, limit.toString()));
      admin.createTopics(List.of(new NewTopic(topic, Optional.of(PARTITIONS), Optional.empty()).configs(options))).all().get();
      return;
    }
    var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
    Config config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
    var needed = new TreeSet<String>();
    TOPIC_LIMITS.forEach((name, limit) -> {
      if (config.get(name) != null && Long.parseLong(config.get(name).value()) < limit) {
        needed.add(name + "=" + limit);
      }
    });
    if (!config.get("message.timestamp.type").value().equals("CreateTime")) {
      needed.add("message.timestamp.type=CreateTime");
    }
    // Retention counts from a record's timestamp. A limit is accepted if someone has chosen it for this topic.
    ConfigEntry retention = config.get("retention.ms");
    if (!retention.value().equals("-1") && retention.source() != ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG) {
      needed.add("retention.ms=-1");
    }
    if (!needed.isEmpty()) {
      exit("the topic " + topic + " needs " + String.join(",", needed) + ": set that with kafka-configs.sh --add-config");
    }
  }

  static Properties defaults() {
    var config = new Properties();
    config.put("processing.guarantee", StreamsConfig.EXACTLY_ONCE_V2);
    config.put("enable.transactional.statestores", true); // or a crash would reload all IDs from the changelog
    config.put("commit.interval.ms", 1000); // fewer transactions; a record waits for two of them
    config.put("default.key.serde", Serdes.ByteArraySerde.class);
    config.put("default.value.serde", Serdes.ByteArraySerde.class);
    config.put("metadata.max.age.ms", 10_000); // how soon the pattern finds a new site
    config.put("max.task.idle.ms", -1); // no site waits for another
    config.put("max.poll.records", 50); // this many of the largest records must fit into the heap
    config.put("max.request.size", (int) MAX_BATCH_BYTES);
    config.put("compression.type", "gzip"); // every client reads it
    TOPIC_LIMITS.forEach((name, limit) -> config.put(StreamsConfig.topicPrefix(name), limit.toString()));
    return config;
  }

  static String required(Properties config, String name) {
    String value = config.getProperty(name, "").strip();
    if (value.isEmpty()) {
      exit("the option " + name + " is missing: see merge.properties");
    }
    return value;
  }

  static Duration duration(Properties config, String name) {
    Duration value = Duration.ZERO;
    try {
      value = Duration.parse(required(config, name));
    } catch (DateTimeParseException _) {
      // it gets the same message as one that is too short
    }
    if (value.toSeconds() < 1) {
      exit("the option " + name + " must be at least a second, in ISO 8601: P35D is 35 days");
    }
    return value;
  }

  static void exit(String message) {
    System.err.println(message);
    System.exit(1);
  }

  static void main(String[] args) throws Exception {
    Properties config = defaults();
    try (var file = Files.newBufferedReader(Path.of(args[0]))) {
      config.load(file);
    }
    Pattern sites = Pattern.compile(required(config, "merge.sites"));
    Duration remember = duration(config, "merge.remember");

    // Each stream is an application of its own, so that adding one leaves the state of the others as it is.
    var failed = new CompletableFuture<String>();
    var applications = new ArrayList<KafkaStreams>();
    try (Admin admin = Admin.create(config)) {
      for (String stream : required(config, "merge.streams").split("\\s*,\\s*")) {
        // The site ends at the first dot: a.b.mqtt belongs to the site a. Topics such as cistern.status belong to none.
        String name = Pattern.quote("." + stream);
        Pattern inputs = Pattern.compile("(?!cistern\\.)(?=[^.]+" + name + "$)(?:" + sites + ")" + name);
        // Without a dot, the job's own topics match neither this pattern nor the prefix that a site may write to.
        String output = "merged-" + stream.replace('.', '_');
        prepareOutput(admin, output);
        long found = admin.listTopics().names().get().stream().filter(inputs.asMatchPredicate()).count();
        System.err.printf("merging into %s; sites so far: %d%n", output, found);
        if (found == 0) {
          System.err.println("check merge.streams, and merge.sites, which is a regular expression such as plant-.*");
        }

        var own = (Properties) config.clone();
        own.put("application.id", output);
        var application = new KafkaStreams(topology(inputs, output, remember), own);
        application.setStateListener((state, _) -> {
          if (state == KafkaStreams.State.ERROR) {
            failed.complete(output);
          }
        });
        applications.add(application);
      }
    }
    var leave = CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP); // or a restart waits 45 s
    Runtime.getRuntime().addShutdownHook(new Thread(() -> applications.forEach(application -> application.close(leave))));
    applications.forEach(KafkaStreams::start);
    exit("merging into " + failed.get() + " has failed");
  }
}
