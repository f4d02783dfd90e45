import java.io.BufferedReader;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;

import org.apache.logging.log4j.LogManager;
import org.apache.logging.log4j.Logger;

/** Logs each line of a named pipe with Log4j, for rotators.py. */
public final class RollingLog {
    private RollingLog() {}

    public static void main(String[] arguments) throws IOException {
        Logger logger = LogManager.getLogger();
        try (BufferedReader pipe = Files.newBufferedReader(Path.of(arguments[0]))) {
            pipe.lines().forEach(line -> logger.info(line));
        }
    }
}
