package smartswitch.hdfs;

import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider;
import org.apache.hadoop.hdfs.server.namenode.ha.HAProxyFactory;
import org.apache.hadoop.hdfs.server.namenode.ha.ObserverReadProxyProvider;
import org.apache.hadoop.net.StandardSocketFactory;

/**
 * Sends reads through the rack's node while it answers, and all other calls to the NameNodes.
 *
 * <p>The nameservice is split in two. The node's addresses are the observers, and get a short
 * timeout. The NameNodes keep the client's settings, because they pause for garbage collection.
 * The manual is docs/hdfs.md.
 */
public final class RackProxyProvider<T> extends ObserverReadProxyProvider<T> {
  private static final String NODE_IDS = "smartswitch.node.ids";
  private static final String TIMEOUT = "smartswitch.node.timeout";
  private static final long DEFAULT_TIMEOUT_MS = 5000;
  private static final String SOCKET_FACTORY = "hadoop.rpc.socket.factory.class.default";

  /** Hadoop calls this constructor for each client of the nameservice in the URI. */
  public RackProxyProvider(
      Configuration conf, URI uri, Class<T> protocol, HAProxyFactory<T> factory)
      throws IOException {
    super(
        withTimeout(select(conf, uri, Side.NODE)),
        uri,
        protocol,
        new NodeProxyFactory<>(factory),
        new ConfiguredFailoverProxyProvider<>(
            select(conf, uri, Side.NAMENODES), uri, protocol, factory));
  }

  private enum Side {
    NODE,
    NAMENODES
  }

  /** Returns a copy of the settings in which the nameservice has only the ids of one side. */
  private static Configuration select(Configuration conf, URI uri, Side side) throws IOException {
    String key = "dfs.ha.namenodes." + uri.getHost();
    List<String> nodeIds = Arrays.asList(conf.getTrimmedStrings(NODE_IDS, "rack1", "rack2"));
    List<String> ids = new ArrayList<>(conf.getTrimmedStringCollection(key));
    ids.removeIf(id -> nodeIds.contains(id) != (side == Side.NODE));
    if (ids.isEmpty()) {
      throw new IOException(
          key + " must list a NameNode, and one of the ids in " + NODE_IDS + ": " + nodeIds);
    }
    Configuration copy = new Configuration(conf);
    copy.set(key, String.join(",", ids));
    return copy;
  }

  /** Limits the waits for a connection, a login and a reply in the settings, and returns them. */
  private static Configuration withTimeout(Configuration conf) throws IOException {
    long timeout = conf.getTimeDuration(TIMEOUT, DEFAULT_TIMEOUT_MS, TimeUnit.MILLISECONDS);
    if (timeout <= 0 || timeout > Integer.MAX_VALUE) {
      throw new IOException(TIMEOUT + " must be between 1ms and 24d, such as 5s");
    }
    conf.setLong("ipc.client.rpc-timeout.ms", timeout);
    conf.setInt("ipc.client.connect.max.retries.on.sasl", 0);
    conf.setInt("dfs.client.failover.connection.retries.on.timeouts", 0);
    String standard = StandardSocketFactory.class.getName();
    if (conf.getTrimmed(SOCKET_FACTORY, standard).equals(standard)) {
      conf.set(SOCKET_FACTORY, NodeSocketFactory.class.getName());
      conf.setLong("ipc.client.connect.timeout", timeout);
    }
    return conf;
  }

  /** Hadoop has one connect timeout for each class of socket factory. This class is the node's. */
  public static final class NodeSocketFactory extends StandardSocketFactory {}
}
