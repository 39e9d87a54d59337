package smartswitch.hdfs;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.protocol.ClientProtocol;
import org.apache.hadoop.hdfs.server.namenode.ha.HAProxyFactory;
import org.apache.hadoop.ipc.AlignmentContext;
import org.apache.hadoop.security.UserGroupInformation;

/** Creates Hadoop's RPC proxies for the node, each behind a circuit breaker. */
final class NodeProxyFactory<T> implements HAProxyFactory<T> {
  private final HAProxyFactory<T> inner;

  NodeProxyFactory(HAProxyFactory<T> inner) {
    this.inner = inner;
  }

  @Override
  public T createProxy(Configuration conf, InetSocketAddress address, Class<T> protocol,
      UserGroupInformation user, boolean retries, AtomicBoolean simpleAuth) throws IOException {
    T proxy = inner.createProxy(conf, address, protocol, user, retries, simpleAuth);
    if (!(proxy instanceof ClientProtocol)) {
      return proxy;
    }
    return protocol.cast(CircuitBreaker.wrap((ClientProtocol) proxy, address));
  }

  @Override
  public T createProxy(Configuration conf, InetSocketAddress address, Class<T> protocol,
      UserGroupInformation user, boolean retries) throws IOException {
    return createProxy(conf, address, protocol, user, retries, null);
  }

  @Override
  public void setAlignmentContext(AlignmentContext context) {
    inner.setAlignmentContext(context);
  }
}
