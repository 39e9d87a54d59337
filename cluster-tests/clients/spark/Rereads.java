import org.apache.spark.SparkConf;
import org.apache.spark.api.java.JavaSparkContext;

/** Counts the lines of a file in one job after the other, until it is killed. */
public final class Rereads {
    public static void main(String[] arguments) {
        var configuration = new SparkConf().setAppName("rereads").setMaster("local[1]").set("spark.ui.enabled", "false");
        var lines = new JavaSparkContext(configuration).textFile(arguments[0]);
        while (true) {
            System.out.println("lines: " + lines.count());
        }
    }
}
