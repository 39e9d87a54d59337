import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Kafka's Java clients for bench-stream. Each line of the input is a command with options, such as
 * `create topic=a partitions=2`, and is answered with a line of JSON. An option with a dot in its
 * name is a setting of Kafka's client. The program ends with its input, or at the first failure.
 *
 * <p>Record number n of a topic is in partition n % partitions, at offset n / partitions. Its value
 * begins with n and the time at which it was sent. That time is System.nanoTime(), which all JVMs
 * on a Linux machine share.
 */
public class Clients {
  /** The maximum time that `receive` waits. */
  static final Duration RECEIVE_TIMEOUT = Duration.ofSeconds(180);

  /** The maximum time until a consumer notices `close`. */
  static final Duration POLL_TIMEOUT = Duration.ofMillis(200);

  /** The reply of a command that has no result. */
  static final String NO_RESULT = "null";

  /** The running consumers, by topic. */
  static final Map<String, Consumers> consumers = new HashMap<>();

  /** Runs the commands of the input. */
  public static void main(String[] arguments) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, failure) -> exit(failure));
    var lines = new Scanner(System.in);
    while (lines.hasNextLine()) {
      var command = Command.parse(lines.nextLine());
      System.out.println(
          switch (command.verb()) {
            case "create" -> create(command);
            case "quota" -> setQuota(command);
            case "write" -> write(command);
            case "read" -> read(command);
            case "receive" -> consumers.get(command.topic()).receive(command.number("end"));
            case "close" -> close();
            default -> throw new IllegalArgumentException("unknown command: " + command.verb());
          });
    }
    System.exit(0);
  }

  static void exit(Throwable failure) {
    failure.printStackTrace();
    Runtime.getRuntime().halt(1);
  }

  record Command(String verb, Map<String, String> options, Map<String, Object> settings) {
    static Command parse(String line) {
      var words = List.of(line.split(" +"));
      var command = new Command(words.get(0), new HashMap<>(), new HashMap<>());
      for (String word : words.subList(1, words.size())) {
        String[] pair = word.split("=", 2);
        if (pair[0].contains(".")) {
          command.settings.put(pair[0], pair[1]);
        } else {
          command.options.put(pair[0], pair[1]);
        }
      }
      return command;
    }

    String topic() {
      return options.get("topic");
    }

    int number(String name) {
      return Integer.parseInt(options.get(name));
    }

    int number(String name, int otherwise) {
      return options.containsKey(name) ? number(name) : otherwise;
    }
  }

  /** Creates `topic` with `partitions`, and waits until the broker leads them all. */
  static String create(Command command) throws Exception {
    int partitions = command.number("partitions");
    try (var admin = Admin.create(command.settings())) {
      admin.createTopics(List.of(new NewTopic(command.topic(), partitions, (short) 1))).all().get();
    }
    // A consumer repeats this request until each partition has a leader that answers.
    try (var consumer =
        new KafkaConsumer<>(
            command.settings(), new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
      var all = new ArrayList<TopicPartition>();
      for (int partition = 0; partition < partitions; partition++) {
        all.add(new TopicPartition(command.topic(), partition));
      }
      consumer.endOffsets(all, RECEIVE_TIMEOUT);
    }
    return NO_RESULT;
  }

  /** Lets each client id read `bytes_per_s`. */
  static String setQuota(Command command) throws Exception {
    var eachClientId =
        new ClientQuotaEntity(Collections.singletonMap(ClientQuotaEntity.CLIENT_ID, null));
    var rate =
        new ClientQuotaAlteration.Op("consumer_byte_rate", (double) command.number("bytes_per_s"));
    try (var admin = Admin.create(command.settings())) {
      admin
          .alterClientQuotas(List.of(new ClientQuotaAlteration(eachClientId, List.of(rate))))
          .all()
          .get();
    }
    return NO_RESULT;
  }

  /**
   * Writes `count` records of `bytes` to `topic`, from number `first` on. Without `records_per_s`,
   * it writes as fast as it can.
   */
  static String write(Command command) {
    int recordsPerSecond = command.number("records_per_s", 0);
    long intervalNanos = recordsPerSecond == 0 ? 0 : TimeUnit.SECONDS.toNanos(1) / recordsPerSecond;
    try (var producer =
        new KafkaProducer<>(
            command.settings(), new ByteArraySerializer(), new ByteArraySerializer())) {
      int partitions = producer.partitionsFor(command.topic()).size();
      long startNanos = System.nanoTime();
      for (int index = 0; index < command.number("count"); index++) {
        LockSupport.parkNanos(startNanos + index * intervalNanos - System.nanoTime());
        int number = command.number("first") + index;
        byte[] value =
            ByteBuffer.allocate(command.number("bytes"))
                .putInt(number)
                .putLong(System.nanoTime())
                .array();
        producer.send(
            new ProducerRecord<>(command.topic(), number % partitions, null, value),
            (metadata, failure) -> {
              if (failure != null) {
                exit(failure);
              }
            });
      }
    }
    return NO_RESULT;
  }

  /**
   * Starts consumers of `topic`, which has `partitions`, at record number `first`. Each of the
   * `groups` reads all records, and its `members` share the partitions. A consumer spends `work_ms`
   * on each record. The partitions are assigned, so no rebalance disturbs a measurement.
   */
  static String read(Command command) {
    consumers.put(command.topic(), new Consumers(command));
    return NO_RESULT;
  }

  /** Closes all consumers. */
  static String close() throws InterruptedException {
    consumers.values().forEach(ofTopic -> ofTopic.isOpen = false);
    for (Consumers ofTopic : consumers.values()) {
      for (Thread thread : ofTopic.threads) {
        thread.join();
      }
    }
    consumers.clear();
    return NO_RESULT;
  }

  /** The consumers of one topic, each with a thread. */
  static class Consumers {
    final int partitions;
    final int first;
    final int groups;
    final int workMillis;
    final long startNanos;
    final List<Thread> threads = new ArrayList<>();
    volatile boolean isOpen = true;

    /** The number of records that all consumers have received. */
    long records;

    /** The time of the latest record. */
    long latestNanos;

    /** The length of the values since the previous `receive`. */
    long bytes;

    /** The latencies of the records since the previous `receive`. */
    final List<Long> latenciesNanos = new ArrayList<>();

    Consumers(Command command) {
      partitions = command.number("partitions");
      first = command.number("first");
      groups = command.number("groups", 1);
      workMillis = command.number("work_ms", 0);
      int members = command.number("members", 1);
      for (int index = 0; index < groups * members; index++) {
        var settings = new HashMap<>(command.settings());
        settings.put("client.id", settings.get("client.id") + "-" + index);
        settings.put("auto.offset.reset", "none");
        var consumer =
            new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var offsets = firstOffsets(command.topic(), index % members, members);
        threads.add(new Thread(() -> consume(consumer, offsets)));
      }
      startNanos = System.nanoTime();
      threads.forEach(Thread::start);
    }

    /**
     * Returns the partitions of a member, each with the offset of its first record whose number is
     * at least `first`.
     */
    Map<TopicPartition, Long> firstOffsets(String topic, int member, int members) {
      var offsets = new HashMap<TopicPartition, Long>();
      for (int partition = member; partition < partitions; partition += members) {
        long offset = first / partitions + (partition < first % partitions ? 1 : 0);
        offsets.put(new TopicPartition(topic, partition), offset);
      }
      return offsets;
    }

    void consume(KafkaConsumer<byte[], byte[]> consumer, Map<TopicPartition, Long> nextOffsets) {
      try (consumer) {
        consumer.assign(nextOffsets.keySet());
        nextOffsets.forEach(consumer::seek);
        while (isOpen) {
          var polled = consumer.poll(POLL_TIMEOUT);
          for (var record : polled) {
            var partition = new TopicPartition(record.topic(), record.partition());
            long expectedOffset = nextOffsets.put(partition, record.offset() + 1);
            accept(record, expectedOffset);
          }
          LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos((long) workMillis * polled.count()));
        }
      }
    }

    /** Checks that a record is the next one of its partition, and counts it. */
    synchronized void accept(ConsumerRecord<byte[], byte[]> record, long expectedOffset) {
      var value = ByteBuffer.wrap(record.value());
      int number = value.getInt();
      long expectedNumber = expectedOffset * partitions + record.partition();
      if (record.offset() != expectedOffset || number != expectedNumber) {
        throw new IllegalStateException(
            "partition %d has record %d at offset %d, but record %d at offset %d was next"
                .formatted(
                    record.partition(), number, record.offset(), expectedNumber, expectedOffset));
      }
      records++;
      bytes += record.value().length;
      latestNanos = System.nanoTime();
      latenciesNanos.add(latestNanos - value.getLong());
    }

    synchronized long records() {
      return records;
    }

    /** Waits until each group has all records before number `end`, and returns their figures. */
    String receive(int end) throws InterruptedException, TimeoutException {
      long expected = (long) groups * (end - first);
      long deadlineNanos = System.nanoTime() + RECEIVE_TIMEOUT.toNanos();
      while (records() != expected) {
        if (System.nanoTime() > deadlineNanos) {
          throw new TimeoutException(
              "the consumers have %d of %d records".formatted(records(), expected));
        }
        Thread.sleep(10);
      }
      return takeFigures();
    }

    synchronized String takeFigures() {
      Collections.sort(latenciesNanos);
      double medianMillis = latenciesNanos.get(latenciesNanos.size() / 2) / 1e6;
      double seconds = (latestNanos - startNanos) / 1e9;
      String figures =
          "{\"bytes\": %s, \"seconds\": %s, \"median_latency_ms\": %s}"
              .formatted(bytes, seconds, medianMillis);
      bytes = 0;
      latenciesNanos.clear();
      return figures;
    }
  }
}
