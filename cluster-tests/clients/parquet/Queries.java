import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.Arrays;
import java.util.Random;
import java.util.zip.CRC32;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FileUtil;
import org.apache.hadoop.fs.Path;
import org.apache.parquet.HadoopReadOptions;
import org.apache.parquet.column.page.DataPageV1;
import org.apache.parquet.column.page.PageReadStore;
import org.apache.parquet.example.data.Group;
import org.apache.parquet.example.data.simple.SimpleGroup;
import org.apache.parquet.filter2.compat.FilterCompat;
import org.apache.parquet.filter2.predicate.FilterApi;
import org.apache.parquet.hadoop.ParquetFileReader;
import org.apache.parquet.hadoop.example.ExampleParquetWriter;
import org.apache.parquet.hadoop.util.HadoopInputFile;
import org.apache.parquet.io.api.Binary;
import org.apache.parquet.schema.MessageType;
import org.apache.parquet.schema.MessageTypeParser;

/**
 * Writes and reads Parquet files with parquet-java. It takes commands over TCP and replies as
 * Shell.java does.
 *
 * <p>`write FOLDER FILES ROWS` writes a table. `read FOLDER FILES COLUMNS [ID]` reads one file
 * after the other, and prints the seconds and a checksum. COLUMNS is a list with commas, `*` for
 * all, or `-` for only the footer. With an ID, the page index selects the pages of that row.
 */
public final class Queries {
  private static final Configuration CONFIGURATION = new Configuration();
  private static final MessageType SCHEMA =
      MessageTypeParser.parseMessageType(
          """
          message sale {
            required int64 id; required int64 user; required int32 country;
            required binary session; required int32 item; required int32 day;
            required binary url; required int32 price; required int32 shop;
            required int32 status; required int64 time; required int32 quantity;
            required binary note; required int32 tax; required int32 device;
            required double cost;
          }
          """);

  /** Serves one connection at this address and port. */
  public static void main(String[] address) throws IOException {
    var host = InetAddress.getByName(address[0]);
    try (var server = new ServerSocket(Integer.parseInt(address[1]), 1, host);
        var socket = server.accept()) {
      var commands = new BufferedReader(new InputStreamReader(socket.getInputStream()));
      for (String line = commands.readLine(); line != null; line = commands.readLine()) {
        String output = run(line.split(" "));
        socket.getOutputStream().write(("0 " + output.length() + "\n" + output).getBytes());
      }
    }
  }

  private static String run(String[] words) throws IOException {
    String folder = words[1];
    int files = Integer.parseInt(words[2]);
    if (words[0].equals("write")) {
      write(folder, files, Integer.parseInt(words[3]));
      return "";
    }
    Long id = words.length > 4 ? Long.valueOf(words[4]) : null;
    var sum = new CRC32();
    long began = System.nanoTime();
    for (int file = 0; file < files; file++) {
      read(new Path(folder + "/" + file), words[3], id, sum);
    }
    return (System.nanoTime() - began) / 1e9 + " " + sum.getValue();
  }

  private static void write(String folder, int files, int rows) throws IOException {
    var first = new Path(folder + "/0");
    var random = new Random(1);
    var builder = ExampleParquetWriter.builder(first).withConf(CONFIGURATION).withType(SCHEMA);
    try (var writer = builder.build()) {
      for (long id = 0; id < rows; id++) {
        writer.write(row(id, random));
      }
    }
    var system = FileSystem.get(CONFIGURATION);
    for (int file = 1; file < files; file++) {
      FileUtil.copy(system, first, system, new Path(folder + "/" + file), false, CONFIGURATION);
    }
  }

  private static Group row(long id, Random random) {
    return new SimpleGroup(SCHEMA)
        .append("id", id)
        .append("user", random.nextLong())
        .append("country", random.nextInt(200))
        .append("session", bytes(12, random))
        .append("item", random.nextInt())
        .append("day", random.nextInt(2500))
        .append("url", bytes(20, random))
        .append("price", random.nextInt())
        .append("shop", random.nextInt())
        .append("status", random.nextInt(4))
        .append("time", random.nextLong())
        .append("quantity", random.nextInt(50))
        .append("note", bytes(16, random))
        .append("tax", random.nextInt(9))
        .append("device", random.nextInt(12))
        .append("cost", random.nextDouble());
  }

  private static Binary bytes(int length, Random random) {
    var bytes = new byte[length];
    random.nextBytes(bytes);
    return Binary.fromConstantByteArray(bytes);
  }

  /** Adds the pages of the wanted columns to the checksum, without decoding them. */
  private static void read(Path path, String columns, Long id, CRC32 sum) throws IOException {
    var options = HadoopReadOptions.builder(CONFIGURATION).withUseHadoopVectoredIo(false);
    if (id != null) {
      options.withRecordFilter(FilterCompat.get(FilterApi.eq(FilterApi.longColumn("id"), id)));
    }
    var file = HadoopInputFile.fromPath(path, CONFIGURATION);
    try (var reader = ParquetFileReader.open(file, options.build())) {
      sum.update((int) reader.getRecordCount());
      if (columns.equals("-")) {
        return;
      }
      MessageType wanted = select(columns);
      reader.setRequestedSchema(wanted);
      for (PageReadStore group; (group = reader.readNextFilteredRowGroup()) != null; ) {
        for (var column : wanted.getColumns()) {
          var pages = group.getPageReader(column);
          for (var page = pages.readPage(); page != null; page = pages.readPage()) {
            sum.update(((DataPageV1) page).getBytes().toByteArray());
          }
        }
      }
    }
  }

  private static MessageType select(String columns) {
    if (columns.equals("*")) {
      return SCHEMA;
    }
    var types = Arrays.stream(columns.split(",")).map(name -> SCHEMA.getType(name));
    return new MessageType(SCHEMA.getName(), types.toList());
  }
}
