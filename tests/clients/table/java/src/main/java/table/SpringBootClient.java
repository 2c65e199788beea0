package table;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.Lock;
import org.springframework.boot.Banner;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.cache.autoconfigure.CacheAutoConfiguration;
import org.springframework.boot.data.redis.autoconfigure.DataRedisAutoConfiguration;
import org.springframework.boot.data.redis.health.DataRedisReactiveHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.Status;
import org.springframework.cache.Cache;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.integration.redis.util.RedisLockRegistry;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.SessionExpiredEvent;

/** A Spring Boot application with a cache, indexed sessions, a lock and the health indicator. */
@SpringBootConfiguration(proxyBeanMethods = false)
@ImportAutoConfiguration({DataRedisAutoConfiguration.class, CacheAutoConfiguration.class})
@EnableCaching
@EnableRedisIndexedHttpSession(redisNamespace = "${cell}")
class SpringBootClient implements Client {
  private static final String USER = RedisIndexedSessionRepository.PRINCIPAL_NAME_INDEX_NAME;
  private static final Duration LOCK_LEASE = Duration.ofMinutes(10);

  private final StringRedisTemplate template;
  private final CacheManager caches;
  private final RedisIndexedSessionRepository sessions;
  private final RedisLockRegistry locks;
  private final RedisLockRegistry rivalLocks;
  private final DataRedisReactiveHealthIndicator indicator;
  private final Set<String> expiredUsers = ConcurrentHashMap.newKeySet();

  SpringBootClient(
      LettuceConnectionFactory connections,
      StringRedisTemplate template,
      CacheManager caches,
      RedisIndexedSessionRepository sessions) {
    this.template = template;
    this.caches = caches;
    this.sessions = sessions;
    locks = new RedisLockRegistry(connections, "locks", LOCK_LEASE);
    rivalLocks = new RedisLockRegistry(connections, "locks", LOCK_LEASE);
    indicator = new DataRedisReactiveHealthIndicator(connections);
  }

  static Client start(Cell cell) {
    return new SpringApplicationBuilder(SpringBootClient.class, SpringBootSettings.class)
        .web(WebApplicationType.NONE)
        .bannerMode(Banner.Mode.OFF)
        .profiles(cell.isManual() ? "manual" : "default")
        .properties(properties(cell))
        .run()
        .getBean(Client.class);
  }

  private static Map<String, Object> properties(Cell cell) {
    Map<String, Object> properties = new HashMap<>();
    properties.put("cell", cell.name());
    // Boot would otherwise pick up the JCache of Redisson and the pool of Jedis.
    properties.put("spring.cache.type", "redis");
    properties.put("spring.data.redis.lettuce.pool.enabled", false);
    if (cell.port().equals("standalone")) {
      properties.put("spring.data.redis.host", Cell.HOST);
      properties.put("spring.data.redis.port", cell.ports().get(0));
    } else {
      String nodes = String.join(",", cell.addresses());
      properties.put("spring.data.redis." + cell.port() + ".nodes", nodes);
    }
    if (cell.port().equals("sentinel")) {
      properties.put("spring.data.redis.sentinel.master", Cell.MASTER);
    }
    if (cell.isSecure()) {
      properties.put("spring.data.redis.password", cell.password());
      properties.put("spring.data.redis.ssl.enabled", true);
    }
    return properties;
  }

  /** By default, Spring Session starts a thread for each key that any cell deletes. */
  @Bean
  static Executor springSessionRedisTaskExecutor() {
    return Executors.newCachedThreadPool();
  }

  @EventListener
  void onExpiry(SessionExpiredEvent event) {
    expiredUsers.add(event.getSession().getAttributeOrDefault(USER, ""));
  }

  private String clear(Cache cache, List<String> entries) {
    // Unlike put and clear, putIfAbsent and invalidate wait for the server and report errors.
    for (String entry : entries) {
      cache.putIfAbsent(entry, "cached");
    }
    cache.invalidate();
    return String.join(" ", entries.stream().filter(entry -> cache.get(entry) != null).toList());
  }

  private boolean logIn(String user) {
    var session = sessions.createSession();
    sessions.save(session);
    // As Spring Security does against session fixation. It renames two keys.
    session.changeSessionId();
    session.setAttribute(USER, user);
    sessions.save(session);
    boolean isIndexed = sessions.findByPrincipalName(user).containsKey(session.getId());
    session.setMaxInactiveInterval(Duration.ofSeconds(1));
    sessions.save(session);
    return isIndexed;
  }

  private boolean isLockExclusive() {
    String name = UUID.randomUUID().toString();
    Lock lock = locks.obtain(name);
    if (!lock.tryLock()) {
      return false;
    }
    if (rivalLocks.obtain(name).tryLock()) {
      return false;
    }
    lock.unlock();
    return true;
  }

  private Status health() {
    Health health = indicator.health().block();
    if (!health.getStatus().equals(Status.UP)) {
      throw new IllegalStateException(health.toString());
    }
    return health.getStatus();
  }

  @Override
  public Object call(String operation, String key, String value) {
    return switch (operation) {
      case "set" -> {
        template.opsForValue().set(key, value);
        yield null;
      }
      case "get" -> template.opsForValue().get(key);
      case "delete" -> template.delete(key);
      case "list" -> String.join(" ", template.keys(key));
      case "clear" -> clear(caches.getCache(key), List.of(value.split(" ")));
      case "login" -> logIn(key);
      case "expired" -> expiredUsers.containsAll(List.of(key.split(" ")));
      case "lock" -> isLockExclusive();
      case "health" -> health();
      default -> throw new IllegalArgumentException(operation);
    };
  }
}
