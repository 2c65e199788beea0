package table;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.redisson.Redisson;
import org.redisson.api.RFuture;
import org.redisson.api.RLocalCachedMap;
import org.redisson.api.RedissonClient;
import org.redisson.api.options.KeysScanOptions;
import org.redisson.api.options.LocalCachedMapOptions;
import org.redisson.api.options.LocalCachedMapOptions.ReconnectionStrategy;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.BaseConfig;
import org.redisson.config.ClusterServersConfig;
import org.redisson.config.Config;
import org.redisson.config.ConstantDelay;
import org.redisson.config.ReadMode;
import org.redisson.config.SentinelServersConfig;
import org.redisson.config.ShardedSubscriptionMode;
import org.redisson.config.SingleServerConfig;

/** Redisson's buckets and local cached maps. Each map has an instance to write and one to read. */
final class RedissonMapsClient implements Client {
  private static final String FIELD = "field";
  private static final int SCAN_COUNT = 10_000;

  private final Cell cell;
  private final RedissonClient redisson;
  private final Map<String, RLocalCachedMap<String, String>> writers = new ConcurrentHashMap<>();
  private final Map<String, RLocalCachedMap<String, String>> readers = new ConcurrentHashMap<>();
  private final AtomicLong hits = new AtomicLong();

  RedissonMapsClient(Cell cell) {
    this.cell = cell;
    Config config = new Config().setCodec(StringCodec.INSTANCE).setPassword(cell.password());
    BaseConfig<?> servers = servers(config);
    if (cell.isManual()) {
      // recipe: Redisson
      var soon = new ConstantDelay(Duration.ofMillis(100));
      servers.setConnectTimeout(1000);
      servers.setTimeout(600); // also the wait for a request whose connection has closed
      servers.setRetryAttempts(20).setRetryDelay(soon).setReconnectionDelay(soon);
      if (servers instanceof ClusterServersConfig cluster) {
        cluster.setScanInterval(250).setReadMode(ReadMode.MASTER);
        cluster.setMasterConnectionMinimumIdleSize(4); // opened before a new master is used
        cluster.setShardedSubscriptionMode(ShardedSubscriptionMode.OFF);
      } else if (servers instanceof SentinelServersConfig sentinels) {
        sentinels.setScanInterval(250).setReadMode(ReadMode.MASTER);
        sentinels.setMasterConnectionMinimumIdleSize(4).setSlaveConnectionMinimumIdleSize(4);
      } else if (servers instanceof SingleServerConfig single) {
        single.setConnectionMinimumIdleSize(4);
      }
      // end of recipe
    }
    redisson = Redisson.create(config);
  }

  private BaseConfig<?> servers(Config config) {
    String scheme = cell.isSecure() ? "rediss://" : "redis://";
    String[] urls = cell.addresses().stream().map(host -> scheme + host).toArray(String[]::new);
    return switch (cell.port()) {
      case "cluster" -> config.useClusterServers().addNodeAddress(urls);
      case "sentinel" ->
          config.useSentinelServers().setMasterName(Cell.MASTER).addSentinelAddress(urls);
      default -> config.useSingleServer().setAddress(urls[0]);
    };
  }

  private RLocalCachedMap<String, String> map(String name) {
    LocalCachedMapOptions<String, String> options = LocalCachedMapOptions.name(name);
    if (cell.isManual()) {
      // recipe: Redisson maps
      options.reconnectionStrategy(ReconnectionStrategy.CLEAR);
      // end of recipe
    }
    return redisson.getLocalCachedMap(options);
  }

  private String cached(String name) {
    RLocalCachedMap<String, String> map = readers.computeIfAbsent(name, this::map);
    if (map.cachedKeySet().contains(FIELD)) {
      hits.incrementAndGet();
    }
    return await(map.getAsync(FIELD));
  }

  private <T> T await(RFuture<T> call) {
    if (!cell.isManual()) {
      return call.toCompletableFuture().join();
    }
    // recipe: Redisson calls
    return call.toCompletableFuture().orTimeout(20, TimeUnit.SECONDS).join();
    // end of recipe
  }

  @Override
  public Object call(String operation, String key, String value) {
    return switch (operation) {
      case "set" -> await(redisson.getBucket(key).setAsync(value));
      case "get" -> await(redisson.getBucket(key).getAsync());
      case "delete" -> await(redisson.getBucket(key).deleteAsync());
      case "list" -> {
        var options = KeysScanOptions.defaults().pattern(key).chunkSize(SCAN_COUNT);
        yield String.join(" ", redisson.getKeys().getKeys(options));
      }
      case "put" -> await(writers.computeIfAbsent(key, this::map).fastPutAsync(FIELD, value));
      case "cached" -> cached(key);
      case "hits" -> hits.get();
      default -> throw new IllegalArgumentException(operation);
    };
  }
}
