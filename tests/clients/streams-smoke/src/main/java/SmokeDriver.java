import java.time.Duration;
import org.apache.kafka.streams.tests.SmokeTestDriver;

/**
 * Writes the input of Kafka's smoke test and lets it verify the results: BOOTSTRAP. These are the
 * calls of "StreamsSmokeTest run", which spreads its input over a fixed 90 seconds.
 */
public final class SmokeDriver {
    private static final int KEYS = 10;
    private static final int RECORDS_PER_KEY = 200;
    private static final Duration WRITING = Duration.ofSeconds(25);

    public static void main(String[] arguments) {
        var input = SmokeTestDriver.generate(arguments[0], KEYS, RECORDS_PER_KEY, WRITING);
        // The check for exactly once asks for the high watermarks, then for the last stable
        // offsets, and fails if those are higher. So the processors must have finished, which the
        // check for at least once waits for.
        SmokeTestDriver.verify(arguments[0], input, RECORDS_PER_KEY, false);
        System.out.println("EXACTLY-ONCE");
        SmokeTestDriver.verify(arguments[0], input, RECORDS_PER_KEY, true);
    }
}
