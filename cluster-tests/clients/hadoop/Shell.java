import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.RandomAccessFile;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Random;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.zip.CRC32;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.util.ToolRunner;

/**
 * Runs the commands of `hdfs dfs` that come over TCP, one a line, because a new JVM for each takes seconds. The reply is the exit
 * code and the length of the output in a line, and then the output.
 *
 * <p>This file must stay valid Java 17, because it also runs with Hadoop 3.3.
 */
public final class Shell {
    private static final Configuration CONFIGURATION = new Configuration();
    /** A file that stays open, as those of HBase do. */
    private static FSDataInputStream held;

    public static void main(String[] address) throws Exception {
        try (var server = new ServerSocket(Integer.parseInt(address[1]), 1, InetAddress.getByName(address[0]));
                var socket = server.accept()) {
            var commands = new BufferedReader(new InputStreamReader(socket.getInputStream()));
            for (String line = commands.readLine(); line != null; line = commands.readLine()) {
                var output = new ByteArrayOutputStream();
                System.setOut(new PrintStream(output, true));
                // Commands say there why they fail.
                System.setErr(System.out);
                int code = run(line.split(" "));
                socket.getOutputStream().write((code + " " + output.size() + "\n").getBytes());
                output.writeTo(socket.getOutputStream());
            }
        }
    }

    private static int run(String[] words) throws Exception {
        switch (words[0]) {
            case "ranges":
                return ranges(new Path(words[1]), words[2], Integer.parseInt(words[3]));
            case "hold":
                held = FileSystem.newInstance(CONFIGURATION).open(new Path(words[1]));
                return 0;
            case "held":
                held.readFully(0, new byte[100]);
                return 0;
            case "next":
                // Prints the CRC-32 of the next bytes of the open file.
                var sum = new CRC32();
                try {
                    sum.update(held.readNBytes(Integer.parseInt(words[1])));
                } catch (IOException error) {
                    System.out.print(error);
                    return 1;
                }
                System.out.print(sum.getValue());
                return 0;
            case "hosts":
                for (var block : FileSystem.get(CONFIGURATION).getFileBlockLocations(new Path(words[1]), 0, 1 << 30)) {
                    System.out.println(String.join(" ", block.getHosts()));
                }
                return 0;
            case "stream":
            case "positions":
            case "opens":
                return measure(words[0], new Path(words[1]), Integer.parseInt(words[2]));
        }
        return ToolRunner.run(new Configuration(CONFIGURATION), new FsShell(), words);
    }

    /** Compares random ranges of a file in HDFS with a local copy. */
    private static int ranges(Path path, String copy, int count) throws Exception {
        var random = new Random(count);
        try (var file = path.getFileSystem(CONFIGURATION).open(path);
                var local = new RandomAccessFile(copy, "r")) {
            for (int round = 0; round < count; round++) {
                int start = random.nextInt((int) local.length());
                int length = Math.min(1 + random.nextInt(1 << (4 + round % 18)), (int) local.length() - start);
                byte[] got = new byte[length], wanted = new byte[length];
                // Half of them seek, which leaves the rest of a block unread.
                if (round % 2 == 0) {
                    file.readFully(start, got);
                } else {
                    file.seek(start);
                    file.readFully(got);
                }
                local.seek(start);
                local.readFully(wanted);
                if (!Arrays.equals(got, wanted)) {
                    System.out.println("other bytes from " + start + " to " + (start + length));
                    return 1;
                }
            }
        }
        return 0;
    }

    /**
     * Reads a file with some readers at once: each all of it as a stream, or 64 KB at 400 random positions. Or opens it 1000 times.
     * Prints the bytes or the files, and the seconds.
     */
    private static int measure(String way, Path path, int readers) throws Exception {
        var files = path.getFileSystem(CONFIGURATION);
        var pool = Executors.newFixedThreadPool(readers);
        long start = System.nanoTime();
        var results = new ArrayList<Future<Long>>();
        for (int reader = 0; reader < readers; reader++) {
            var random = new Random(reader);
            results.add(pool.submit(() -> {
                if (way.equals("opens")) {
                    return opens(files, path);
                }
                try (var file = files.open(path)) {
                    return way.equals("stream") ? stream(file) : positions(file, random);
                }
            }));
        }
        long bytes = 0;
        for (var result : results) {
            bytes += result.get();
        }
        System.out.print(bytes + " " + (System.nanoTime() - start) / 1e9);
        pool.shutdown();
        return 0;
    }

    private static long opens(FileSystem files, Path path) throws IOException {
        for (int round = 0; round < 1000; round++) {
            files.open(path).close();
        }
        return 1000;
    }

    private static long stream(FSDataInputStream file) throws IOException {
        byte[] buffer = new byte[128 << 10];
        long bytes = 0;
        for (int read = file.read(buffer); read >= 0; read = file.read(buffer)) {
            bytes += read;
        }
        return bytes;
    }

    private static long positions(FSDataInputStream file, Random random) throws IOException {
        byte[] buffer = new byte[64 << 10];
        int places = Math.max(1, file.available() / buffer.length);
        for (int round = 0; round < 400; round++) {
            file.readFully((long) random.nextInt(places) * buffer.length, buffer);
        }
        return 400L * buffer.length;
    }
}
