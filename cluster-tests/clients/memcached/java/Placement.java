import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.stream.Stream;
import net.spy.memcached.ConnectionFactoryBuilder;
import net.spy.memcached.ConnectionFactoryBuilder.Locator;
import net.spy.memcached.DefaultHashAlgorithm;
import net.spy.memcached.MemcachedClient;

/**
 * Stores the keys of the file MEMCACHED_KEYS on MEMCACHED_SERVERS, which are `HOST:PORT:WEIGHT` with spaces between them, with
 * spymemcached. MEMCACHED_PLACEMENT is `default` or `ketama`.
 */
public final class Placement {
    public static void main(String[] arguments) throws Exception {
        var factory = new ConnectionFactoryBuilder().setOpTimeout(30000).setDaemon(true);
        if ("ketama".equals(System.getenv("MEMCACHED_PLACEMENT"))) {
            factory.setLocatorType(Locator.CONSISTENT).setHashAlg(DefaultHashAlgorithm.KETAMA_HASH);
        }
        List<InetSocketAddress> servers =
                Stream.of(System.getenv("MEMCACHED_SERVERS").split(" ")).map(Placement::address).toList();
        var client = new MemcachedClient(factory.build(), servers);
        for (String key : Files.readAllLines(Path.of(System.getenv("MEMCACHED_KEYS")))) {
            if (!client.set(key, 0, "x").get()) {
                throw new IllegalStateException(key + " is not stored");
            }
        }
        client.shutdown();
    }

    private static InetSocketAddress address(String server) {
        String[] parts = server.split(":");
        return new InetSocketAddress(parts[0], Integer.parseInt(parts[1]));
    }
}
