import java.net.URI;
import java.security.MessageDigest;
import java.util.HexFormat;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

/**
 * Reads a file with S3A as the tasks of a Spark job do: Splits.java URL SPLITS STREAM_TYPE. Each task opens the file, seeks, reads its
 * split and closes the file. Prints the digest of all splits. The environment has the endpoint and the keys.
 */
public final class Splits {
    public static void main(String[] arguments) throws Exception {
        Configuration configuration = new Configuration();
        configuration.set("fs.s3a.endpoint", System.getenv("AWS_ENDPOINT_URL"));
        configuration.set("fs.s3a.endpoint.region", System.getenv("AWS_DEFAULT_REGION"));
        configuration.set("fs.s3a.path.style.access", "true");
        configuration.set("fs.s3a.aws.credentials.provider", "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider");
        configuration.set("fs.s3a.access.key", System.getenv("AWS_ACCESS_KEY_ID"));
        configuration.set("fs.s3a.secret.key", System.getenv("AWS_SECRET_ACCESS_KEY"));
        configuration.set("fs.s3a.input.stream.type", arguments[2]);
        // A retry would hide a failure.
        configuration.set("fs.s3a.attempts.maximum", "0");
        configuration.set("fs.s3a.retry.limit", "0");

        Path path = new Path(arguments[0]);
        int splits = Integer.parseInt(arguments[1]);
        MessageDigest digest = MessageDigest.getInstance("SHA-256");
        try (FileSystem files = FileSystem.get(URI.create(arguments[0]), configuration)) {
            long length = files.getFileStatus(path).getLen();
            for (int split = 0; split < splits; split++) {
                long start = length * split / splits;
                long end = length * (split + 1) / splits;
                try (FSDataInputStream stream = files.open(path)) {
                    stream.seek(start);
                    digest.update(stream.readNBytes((int) (end - start)));
                }
            }
        }
        System.out.println(HexFormat.of().formatHex(digest.digest()));
    }
}
