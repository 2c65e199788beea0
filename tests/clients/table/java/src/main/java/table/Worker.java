package table;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.springframework.core.NestedExceptionUtils;

/** Runs the driver's requests with the Java clients. workers.py describes the protocol. */
public final class Worker {
  private static final Map<String, Client> CLIENTS = new ConcurrentHashMap<>();

  private Worker() {}

  /** Serves until standard input ends. */
  public static void main(String[] arguments) throws IOException {
    ExecutorService threads = Executors.newCachedThreadPool();
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      String[] words = line.split("\t", -1);
      threads.execute(() -> System.out.println(words[0] + "\t" + reply(words)));
    }
    // Shutdown hooks would wait for servers that are gone.
    Runtime.getRuntime().halt(0);
  }

  private static String reply(String[] words) {
    try {
      if (words[2].equals("open")) {
        CLIENTS.put(words[1], open(words[1], words[3], words[4]));
        return "ok\t";
      }
      Object result = CLIENTS.get(words[1]).call(words[2], words[3], words[4]);
      return "ok\t" + Objects.toString(result, "");
    } catch (Exception | LinkageError error) {
      Throwable cause = NestedExceptionUtils.getMostSpecificCause(error);
      return "error\t" + cause.toString().replaceAll("\\s+", " ");
    }
  }

  private static Client open(String name, String ports, String password) {
    String[] parts = name.split("/");
    List<Integer> numbers = Arrays.stream(ports.split(",")).map(Integer::valueOf).toList();
    boolean isManual = parts[2].equals("manual");
    var cell = new Cell(name, parts[1], isManual, numbers, password.isEmpty() ? null : password);
    return switch (parts[0]) {
      case "spring" -> SpringBootClient.start(cell);
      case "lettuce" -> new LettuceClient(cell);
      case "jedis" -> new JedisClient(cell);
      case "redisson" -> new RedissonMapsClient(cell);
      default -> throw new IllegalArgumentException(name);
    };
  }
}
