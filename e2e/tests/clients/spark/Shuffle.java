import java.util.List;
import java.util.TreeMap;
import org.apache.spark.api.java.JavaSparkContext;
import scala.Tuple2;

/** Counts words on an executor, which takes a shuffle through its local directory. */
public class Shuffle {
    public static void main(String[] arguments) {
        try (var spark = new JavaSparkContext()) {
            System.out.println("driver at " + spark.getConf().get("spark.driver.host"));
            var words = spark.parallelize(List.of("a", "b", "a", "a"), 2);
            var counts = words.mapToPair(word -> new Tuple2<>(word, 1)).reduceByKey(Integer::sum);
            System.out.println("counted " + new TreeMap<>(counts.collectAsMap()));
        }
    }
}
