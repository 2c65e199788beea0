package table;

import io.lettuce.core.cluster.ClusterClientOptions;
import org.springframework.boot.data.redis.autoconfigure.ClientResourcesBuilderCustomizer;
import org.springframework.boot.data.redis.autoconfigure.LettuceClientOptionsBuilderCustomizer;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;

/** Those of the manual's settings for which Spring Boot has no property. */
@Configuration(proxyBeanMethods = false)
@Profile("manual")
class SpringBootSettings {
  // recipe: Spring Boot
  @Bean
  ClientResourcesBuilderCustomizer reconnectSoon() {
    return LettuceSettings::reconnectSoon;
  }

  @Bean
  LettuceClientOptionsBuilderCustomizer followLeaders() {
    return options -> {
      if (options instanceof ClusterClientOptions.Builder cluster) {
        LettuceSettings.followLeaders(cluster);
      }
    };
  }
  // end of recipe
}
