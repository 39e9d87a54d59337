import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Runs share consumers until it is killed. The arguments are the server, and GROUP=TOPIC,TOPIC for
 * each consumer.
 *
 * <p>Prints "GROUP record VALUE DELIVERIES" for each record, and "GROUP error EXCEPTION" for each
 * failure. The group "renewing" uses the features of protocol version 2. All others have the
 * default settings.
 */
public class ShareConsumers {
  /** Starts a thread for each consumer. */
  public static void main(String[] arguments) {
    for (String consumer : List.of(arguments).subList(1, arguments.length)) {
      String[] parts = consumer.split("=");
      new Thread(() -> consume(arguments[0], parts[0], List.of(parts[1].split(",")))).start();
    }
  }

  static void consume(String server, String group, List<String> topics) {
    boolean renews = group.equals("renewing");
    Properties settings = new Properties();
    settings.put("bootstrap.servers", server);
    settings.put("group.id", group);
    if (renews) {
      settings.put("share.acknowledgement.mode", "explicit");
      settings.put("share.acquire.mode", "record_limit");
      settings.put("max.poll.records", "100");
    }
    var consumer =
        new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    consumer.subscribe(topics);
    Set<String> renewed = new HashSet<>();
    while (true) {
      try {
        var records = consumer.poll(Duration.ofSeconds(1));
        if (renews && records.count() > 100) {
          System.out.println(group + " error too many records: " + records.count());
        }
        for (var record : records) {
          if (renews && renewed.add(record.value())) {
            // A later poll returns the record again.
            consumer.acknowledge(record, AcknowledgeType.RENEW);
            continue;
          }
          if (renews) {
            consumer.acknowledge(record);
          }
          short deliveries = record.deliveryCount().get();
          System.out.println(group + " record " + record.value() + " " + deliveries);
        }
        if (renews) {
          for (var failure : consumer.commitSync().values()) {
            failure.ifPresent(error -> System.out.println(group + " error " + error));
          }
        }
      } catch (KafkaException error) {
        System.out.println(group + " error " + error);
      }
    }
  }
}
