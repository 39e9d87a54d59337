import java.io.IOException;
import java.net.URI;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.parquet.HadoopReadOptions;
import org.apache.parquet.column.page.DataPageV1;
import org.apache.parquet.column.page.PageReadStore;
import org.apache.parquet.column.page.PageReader;
import org.apache.parquet.hadoop.ParquetFileReader;
import org.apache.parquet.hadoop.util.HadoopInputFile;
import org.apache.parquet.schema.MessageType;

/**
 * Runs jobs with Hadoop's S3A in the bucket `lake`. Each job has a new client with new connections,
 * but the JVM stays warm, as that of a Spark executor does.
 *
 * <p>Each line of the input is a job: `KEY_ID SECRET TOKEN PROXY COMMAND`, with `-` for no token or
 * no proxy. The reply is one line with the seconds and the result, or with `failed` and the error.
 * The environment has the endpoint and the region.
 *
 * <ul>
 *   <li>`sum FOLDER` adds up two columns of the table of generate.py.
 *   <li>`copy FILE KEY` uploads a local file with `copyFromLocalFile`.
 *   <li>`create FILE KEY` writes it to a stream.
 *   <li>`rename KEY KEY` renames an object.
 * </ul>
 */
public final class S3a {
  /** The number of files that are read at the same time. */
  private static final int TASKS = 2;

  /** Runs jobs until the input ends. */
  public static void main(String[] arguments) {
    // Hadoop's log would go to standard output.
    var replies = System.out;
    System.setOut(System.err);
    for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
      try {
        replies.println(run(List.of(lines.nextLine().split(" "))));
      } catch (Exception error) {
        error.printStackTrace();
        replies.println("failed " + error.toString().replace('\n', ' '));
      }
    }
  }

  private static String run(List<String> words) throws Exception {
    var configuration = configure(words.get(0), words.get(1), words.get(2), words.get(3));
    // Parquet finds the same client in Hadoop's cache. Closing the client removes it from there.
    try (var bucket = FileSystem.get(URI.create("s3a://lake/"), configuration)) {
      long began = System.nanoTime();
      long result = execute(bucket, words.subList(4, words.size()));
      return (System.nanoTime() - began) / 1e9 + " " + result;
    }
  }

  private static Configuration configure(String keyId, String secret, String token, String proxy) {
    var configuration = new Configuration();
    configuration.set("fs.s3a.endpoint", System.getenv("AWS_ENDPOINT_URL"));
    configuration.set("fs.s3a.endpoint.region", System.getenv("AWS_REGION"));
    configuration.set("fs.s3a.connection.ssl.enabled", "false");
    configuration.set("fs.s3a.path.style.access", "true");
    configuration.set("fs.s3a.access.key", keyId);
    configuration.set("fs.s3a.secret.key", secret);
    String provider = "SimpleAWSCredentialsProvider";
    if (!token.equals("-")) {
      configuration.set("fs.s3a.session.token", token);
      provider = "TemporaryAWSCredentialsProvider";
    }
    configuration.set("fs.s3a.aws.credentials.provider", "org.apache.hadoop.fs.s3a." + provider);
    if (!proxy.equals("-")) {
      configuration.set("fs.s3a.proxy.host", URI.create(proxy).getHost());
      configuration.setInt("fs.s3a.proxy.port", URI.create(proxy).getPort());
    }
    // A retry would hide a failure.
    configuration.set("fs.s3a.attempts.maximum", "0");
    configuration.set("fs.s3a.retry.limit", "0");
    return configuration;
  }

  private static long execute(FileSystem bucket, List<String> command) throws Exception {
    var source = new Path(command.get(1));
    switch (command.get(0)) {
      case "sum" -> {
        return sumTable(bucket, source);
      }
      case "copy" -> bucket.copyFromLocalFile(source, new Path(command.get(2)));
      case "create" -> {
        try (var stream = bucket.create(new Path(command.get(2)))) {
          Files.copy(java.nio.file.Path.of(command.get(1)), stream);
        }
      }
      case "rename" -> {
        if (!bucket.rename(source, new Path(command.get(2)))) {
          throw new IOException("cannot rename " + source);
        }
      }
      default -> throw new IllegalArgumentException("unknown command " + command);
    }
    return 0;
  }

  private static long sumTable(FileSystem bucket, Path folder) throws Exception {
    List<Callable<Long>> tasks = new ArrayList<>();
    for (FileStatus file : bucket.listStatus(folder)) {
      tasks.add(() -> sumFile(file, bucket.getConf()));
    }
    var threads = Executors.newFixedThreadPool(TASKS);
    try {
      long sum = 0;
      for (var task : threads.invokeAll(tasks)) {
        sum += task.get();
      }
      return sum;
    } finally {
      threads.shutdown();
    }
  }

  private static long sumFile(FileStatus file, Configuration configuration) throws IOException {
    var options = HadoopReadOptions.builder(configuration).withUseHadoopVectoredIo(true).build();
    var input = HadoopInputFile.fromStatus(file, configuration);
    try (var reader = ParquetFileReader.open(input, options)) {
      var schema = reader.getFileMetaData().getSchema();
      var wanted = new MessageType(schema.getName(), schema.getType("c3"), schema.getType("c9"));
      reader.setRequestedSchema(wanted);
      long sum = 0;
      for (PageReadStore group; (group = reader.readNextRowGroup()) != null; ) {
        for (var column : wanted.getColumns()) {
          sum += sumPages(group.getPageReader(column));
        }
      }
      return sum;
    }
  }

  private static long sumPages(PageReader pages) throws IOException {
    long sum = 0;
    for (var page = pages.readPage(); page != null; page = pages.readPage()) {
      var values = ((DataPageV1) page).getBytes().toByteBuffer().order(ByteOrder.LITTLE_ENDIAN);
      while (values.hasRemaining()) {
        sum += values.getInt();
      }
    }
    return sum;
  }
}
