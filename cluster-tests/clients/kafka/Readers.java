import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Properties;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Starts a consumer for each line of the input: NAME SERVER TOPIC GROUP COMMITS LAST_KEY. The
 * program ends with its input. programs/readers.py does the same with librdkafka.
 *
 * <p>A consumer stops after the record with LAST_KEY. If GROUP is "-", it reads
 * partition 0 from its start instead, until its lag is 0. It prints "NAME OFFSET KEY VALUE" for
 * each record, "NAME revoked" when it loses its partitions, and "NAME closed" at its end.
 */
public class Readers {
  static final Duration POLL_TIMEOUT = Duration.ofMillis(200);

  record Listener(String name) implements ConsumerRebalanceListener {
    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
      System.out.println(name + " revoked");
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}
  }

  /** Starts a thread for each line. */
  public static void main(String[] arguments) {
    var lines = new Scanner(System.in);
    while (lines.hasNextLine()) {
      String[] words = lines.nextLine().split(" ");
      Thread.ofPlatform()
          .daemon()
          .start(() -> read(words[0], words[1], words[2], words[3], words[4], words[5]));
    }
  }

  static void read(
      String name, String server, String topic, String group, String commits, String lastKey) {
    var settings = new Properties();
    settings.put("bootstrap.servers", server);
    settings.put("enable.auto.commit", commits);
    settings.put("auto.offset.reset", "earliest");
    settings.put("metadata.max.age.ms", "1000");
    boolean hasGroup = !group.equals("-");
    if (hasGroup) {
      settings.put("group.id", group);
    }
    var partition = new TopicPartition(topic, 0);
    try (var consumer =
        new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
      if (hasGroup) {
        consumer.subscribe(List.of(topic), new Listener(name));
      } else {
        consumer.assign(List.of(partition));
      }
      boolean isDone = false;
      while (!isDone) {
        for (var record : consumer.poll(POLL_TIMEOUT)) {
          System.out.println(
              "%s %d %s %s".formatted(name, record.offset(), record.key(), record.value()));
          isDone |=
              hasGroup
                  ? lastKey.equals(record.key())
                  : consumer.currentLag(partition).orElse(1) == 0;
        }
      }
    }
    System.out.println(name + " closed");
  }
}
