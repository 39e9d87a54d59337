package smartswitch.hdfs;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.ConnectException;
import java.net.InetSocketAddress;
import java.net.NoRouteToHostException;
import java.net.SocketTimeoutException;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.hadoop.hdfs.protocol.ClientProtocol;
import org.apache.hadoop.ipc.RemoteException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Makes a silent address of the node look like one that refuses connections.
 *
 * <p>Hadoop takes an observer's timeout for an interrupt, and retries the same observer. It moves
 * on after a {@link ConnectException}. Only reads get here, so repeating a call is safe. After a
 * timeout, calls fail at once, and a background thread waits for the node in their place.
 */
final class CircuitBreaker implements InvocationHandler {
  private static final Logger LOG = LoggerFactory.getLogger(CircuitBreaker.class);
  private static final long PROBE_PAUSE_MS = 1000;
  /** The addresses that a thread is probing. All clients in the JVM avoid them. */
  private static final Set<InetSocketAddress> SILENT = ConcurrentHashMap.newKeySet();

  private final ClientProtocol node;
  private final InetSocketAddress address;
  private volatile boolean closed;

  private CircuitBreaker(ClientProtocol node, InetSocketAddress address) {
    this.node = node;
    this.address = address;
  }

  /** Returns a proxy with the same interfaces as the given one. */
  static Object wrap(ClientProtocol node, InetSocketAddress address) {
    Class<?> type = node.getClass();
    return Proxy.newProxyInstance(
        type.getClassLoader(), type.getInterfaces(), new CircuitBreaker(node, address));
  }

  @Override
  public Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
    if (method.getName().equals("close")) {
      closed = true;
    }
    boolean isRpc = method.getDeclaringClass() == ClientProtocol.class;
    if (isRpc && SILENT.contains(address)) {
      throw new ConnectException("The node at " + address + " does not answer");
    }
    try {
      return method.invoke(node, arguments);
    } catch (InvocationTargetException failure) {
      throw isRpc ? handle(failure.getCause()) : failure.getCause();
    }
  }

  /** Returns the exception that Hadoop gets. A NameNode's errors and interrupts are unchanged. */
  private Throwable handle(Throwable error) {
    if (isSilence(error)) {
      startProbing();
    } else if (!(error instanceof IOException)
        || error instanceof RemoteException
        || error instanceof InterruptedIOException) {
      return error;
    }
    return new ConnectException("The node at " + address + " has failed").initCause(error);
  }

  private void startProbing() {
    if (SILENT.add(address)) {
      LOG.warn("The node at {} does not answer. Reads bypass it until it does.", address);
      Thread thread = new Thread(this::probe, "smartswitch-probe-" + address);
      thread.setDaemon(true);
      thread.start();
    }
  }

  private void probe() {
    try {
      do {
        Thread.sleep(PROBE_PAUSE_MS);
      } while (!closed && isStillSilent());
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
    } finally {
      SILENT.remove(address);
    }
  }

  private boolean isStillSilent() {
    try {
      node.getHAServiceState();
      LOG.info("The node at {} answers again.", address);
      return false;
    } catch (IOException error) {
      return isSilence(error);
    }
  }

  /** Returns whether a call has waited in vain. An unanswered ARP request means "no route". */
  private static boolean isSilence(Throwable error) {
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      if (cause instanceof SocketTimeoutException || cause instanceof NoRouteToHostException) {
        return true;
      }
    }
    return false;
  }
}
