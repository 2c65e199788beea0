package table;

import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.resource.Delay;
import java.time.Duration;

/** The manual's settings for Lettuce, alone and below Spring Boot. */
final class LettuceSettings {
  private LettuceSettings() {}

  // recipe: Lettuce
  static ClientResources.Builder reconnectSoon(ClientResources.Builder resources) {
    return resources.reconnectDelay(Delay.constant(Duration.ofMillis(100)));
  }

  static ClusterClientOptions.Builder followLeaders(ClusterClientOptions.Builder options) {
    var refresh = ClusterTopologyRefreshOptions.builder()
        .enablePeriodicRefresh(Duration.ofSeconds(1))
        .adaptiveRefreshTriggersTimeout(Duration.ofMillis(250));
    return options.topologyRefreshOptions(refresh.build())
        .nodeFilter(node -> !(node.is(NodeFlag.FAIL) && node.hasNoSlots()))
        .validateClusterNodeMembership(false);
  }
  // end of recipe
}
