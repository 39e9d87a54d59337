import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import net.rubyeye.xmemcached.XMemcachedClientBuilder;
import net.rubyeye.xmemcached.impl.KetamaMemcachedSessionLocator;

/**
 * Stores the keys of the file MEMCACHED_KEYS on MEMCACHED_SERVERS, which are `HOST:PORT:WEIGHT` with spaces between them, with
 * xmemcached. MEMCACHED_PLACEMENT is `default` or `ketama`.
 */
public final class XMemcachedPlacement {
    public static void main(String[] arguments) throws Exception {
        var addresses = new ArrayList<InetSocketAddress>();
        var weights = new ArrayList<Integer>();
        for (String server : System.getenv("MEMCACHED_SERVERS").split(" ")) {
            String[] parts = server.split(":");
            addresses.add(new InetSocketAddress(parts[0], Integer.parseInt(parts[1])));
            weights.add(Integer.parseInt(parts[2]));
        }
        int[] all = weights.stream().mapToInt(Integer::intValue).toArray();
        var builder = new XMemcachedClientBuilder(addresses, all);
        if ("ketama".equals(System.getenv("MEMCACHED_PLACEMENT"))) {
            builder.setSessionLocator(new KetamaMemcachedSessionLocator());
        }
        var client = builder.build();
        for (String key : Files.readAllLines(Path.of(System.getenv("MEMCACHED_KEYS")))) {
            if (!client.set(key, 0, "x", 5000)) {
                throw new IllegalStateException(key + " is not stored");
            }
        }
        client.shutdown();
    }
}
