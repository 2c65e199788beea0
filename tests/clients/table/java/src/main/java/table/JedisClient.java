package table;

import java.time.Duration;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.builders.AbstractClientBuilder;
import redis.clients.jedis.builders.ClusterClientBuilder;
import redis.clients.jedis.csc.CacheConfig;

/** Two Jedis clients, of which one caches what the other writes. */
final class JedisClient implements Client {
  private static final int SCAN_COUNT = 10_000;

  private final UnifiedJedis plain;
  private final UnifiedJedis caching;

  JedisClient(Cell cell) {
    plain = configured(cell).build();
    var builder = configured(cell);
    // recipe: Jedis cache
    builder.cacheConfig(CacheConfig.builder().maxSize(10_000).build());
    // end of recipe
    caching = builder.build();
  }

  private static AbstractClientBuilder<?, ? extends UnifiedJedis> configured(Cell cell) {
    var builder = addressed(cell);
    var config = transport(cell).password(cell.password());
    builder.clientConfig(config.resp3().build());
    if (cell.isManual()) {
      // recipe: Jedis
      var pool = new ConnectionPoolConfig();
      pool.setTimeBetweenEvictionRuns(Duration.ofSeconds(1)); // finds closed connections
      builder.poolConfig(pool).clientConfig(config.resp3().timeoutMillis(1000).build());
      if (builder instanceof ClusterClientBuilder<?> cluster) {
        cluster.maxAttempts(20).maxTotalRetriesDuration(Duration.ofSeconds(5));
        cluster.topologyRefreshPeriod(Duration.ofSeconds(1));
      }
      // end of recipe
    }
    return builder;
  }

  private static DefaultJedisClientConfig.Builder transport(Cell cell) {
    return DefaultJedisClientConfig.builder().ssl(cell.isSecure());
  }

  private static AbstractClientBuilder<?, ? extends UnifiedJedis> addressed(Cell cell) {
    List<HostAndPort> nodes = cell.addresses().stream().map(HostAndPort::from).toList();
    return switch (cell.port()) {
      case "cluster" -> RedisClusterClient.builder().nodes(new LinkedHashSet<>(nodes));
      case "sentinel" -> RedisSentinelClient.builder()
          .masterName(Cell.MASTER)
          .sentinels(new LinkedHashSet<>(nodes))
          .sentinelClientConfig(transport(cell).serverDefaultProtocol().build());
      default -> RedisClient.builder().hostAndPort(nodes.get(0));
    };
  }

  @Override
  public Object call(String operation, String key, String value) {
    return switch (operation) {
      case "set", "put" -> plain.set(key, value);
      case "get" -> plain.get(key);
      case "delete" -> plain.del(key);
      case "list" ->
          String.join(" ", plain.scanIteration(SCAN_COUNT, key).collect(new HashSet<>()));
      case "cached" -> caching.get(key);
      case "hits" -> caching.getCache().getStats().getHitCount();
      default -> throw new IllegalArgumentException(operation);
    };
  }
}
