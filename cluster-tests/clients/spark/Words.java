import java.util.Arrays;
import org.apache.spark.SparkConf;
import org.apache.spark.api.java.JavaSparkContext;
import scala.Tuple2;

/** Counts the words of a folder, as many examples of Spark do. Prints the sum of all counts, and writes each count to a folder. */
public final class Words {
    public static void main(String[] arguments) {
        var configuration = new SparkConf().setAppName("words").setMaster("local[2]").set("spark.ui.enabled", "false");
        try (var spark = new JavaSparkContext(configuration)) {
            var words = spark.textFile(arguments[0]).flatMap(line -> Arrays.asList(line.split(" ")).iterator());
            var counts = words.mapToPair(word -> new Tuple2<>(word, 1L)).reduceByKey(Long::sum).sortByKey().cache();
            counts.saveAsTextFile(arguments[1]);
            System.out.println(counts.values().reduce(Long::sum));
        }
    }
}
