package table;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.resource.ClientResources;
import java.time.Duration;
import java.util.List;

/** Lettuce's synchronous commands on one shared connection. */
final class LettuceClient implements Client {
  private final RedisClusterCommands<String, String> commands;

  LettuceClient(Cell cell) {
    List<RedisURI> uris = uris(cell);
    var resources = ClientResources.builder();
    var options = ClusterClientOptions.builder();
    if (cell.isManual()) {
      // recipe: Lettuce alone
      LettuceSettings.reconnectSoon(resources); // for RedisClient.create, RedisClusterClient.create
      LettuceSettings.followLeaders(options); // for RedisClusterClient.setOptions
      for (RedisURI uri : uris) {
        uri.setTimeout(Duration.ofSeconds(1));
        uri.getSentinels().forEach(sentinel -> sentinel.setTimeout(Duration.ofSeconds(1)));
      }
      // end of recipe
    }
    if (cell.port().equals("cluster")) {
      var client = RedisClusterClient.create(resources.build(), uris);
      client.setOptions(options.build());
      commands = client.connect().sync();
    } else {
      commands = RedisClient.create(resources.build(), uris.get(0)).connect().sync();
    }
  }

  private static List<RedisURI> uris(Cell cell) {
    String scheme = cell.isSecure() ? "rediss" : "redis";
    String login = cell.isSecure() ? "://" + cell.password() + "@" : "://";
    if (cell.port().equals("sentinel")) {
      String hosts = String.join(",", cell.addresses());
      return List.of(RedisURI.create(scheme + "-sentinel" + login + hosts + "#" + Cell.MASTER));
    }
    return cell.addresses().stream().map(host -> RedisURI.create(scheme + login + host)).toList();
  }

  @Override
  public Object call(String operation, String key, String value) {
    return switch (operation) {
      case "set" -> commands.set(key, value);
      case "get" -> commands.get(key);
      case "delete" -> commands.del(key);
      case "list" -> String.join(" ", commands.keys(key));
      default -> throw new IllegalArgumentException(operation);
    };
  }
}
