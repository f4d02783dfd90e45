package loggos;

import java.util.concurrent.TimeoutException;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.StreamingQueryException;

/** Copies the topic `orders` to `copies`. The query fails if an offset goes back or a record is missing. */
public final class CopyQuery {
    private CopyQuery() {}

    /** The argument is the bootstrap servers. */
    public static void main(String[] args) throws StreamingQueryException, TimeoutException {
        String bootstrap = args[0];
        SparkSession spark = SparkSession.builder()
            .master("local[1]")
            .config("spark.ui.enabled", false)
            .config("spark.log.level", "WARN")
            .getOrCreate();

        Dataset<Row> orders = spark.readStream()
            .format("kafka")
            .option("kafka.bootstrap.servers", bootstrap)
            .option("subscribe", "orders")
            .option("startingOffsets", "earliest")
            .option("failOnDataLoss", true)
            .load();

        orders.select("value")
            .writeStream()
            .format("kafka")
            .option("kafka.bootstrap.servers", bootstrap)
            .option("topic", "copies")
            .option("checkpointLocation", "spark-checkpoint")
            .start()
            .awaitTermination();
    }
}
