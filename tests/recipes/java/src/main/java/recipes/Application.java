package recipes;

import java.io.PrintStream;
import java.util.Scanner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.stereotype.Service;

/** Answers the requests of tests/recipes/application.py. The recipe is its only configuration. */
@SpringBootApplication
@EnableCaching
class Application {
  @Service
  static class Greetings {
    @Cacheable(cacheNames = "greetings", key = "#name")
    public String cached(String name, String onMiss) {
      return onMiss;
    }
  }

  private final Greetings greetings;
  private final StringRedisTemplate template;

  Application(Greetings greetings, StringRedisTemplate template) {
    this.greetings = greetings;
    this.template = template;
  }

  String answer(String operation, String name) {
    if (operation.equals("read")) {
      return greetings.cached(name, "a miss");
    }
    // Spring fills its cache in the background, so only the key shows that the cluster has it.
    while (!template.hasKey("greetings::" + name)) {
      greetings.cached(name, "Hello, " + name);
    }
    return name;
  }

  public static void main(String[] arguments) {
    PrintStream answers = System.out;
    System.setOut(System.err); // Spring logs to standard output.
    try (var context = SpringApplication.run(Application.class)) {
      Application application = context.getBean(Application.class);
      Scanner words = new Scanner(System.in);
      while (words.hasNext()) {
        try {
          answers.println("ok " + application.answer(words.next(), words.next()));
        } catch (RuntimeException error) {
          answers.println("error " + error.toString().replace('\n', ' '));
        }
      }
    }
  }
}
