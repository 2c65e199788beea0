package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

type goRedisClient struct {
	redis.UniversalClient
}

func openGoRedis(c cell) client {
	options := redis.UniversalOptions{Addrs: c.addresses, Password: c.password, TLSConfig: c.tls, MasterName: masterName}
	cluster := options.Cluster()
	if c.isManual {
		// recipe: go-redis
		options.DialTimeout = 10 * time.Second // must outlast four reads from a silent Sentinel
		options.ReadTimeout = time.Second
		options.DialerRetries = 1
		cluster = options.Cluster() // for NewClusterClient
		cluster.DialTimeout = time.Second
		cluster.ClusterStateReloadInterval = 500 * time.Millisecond
		// end of recipe
	}
	switch c.port {
	case "cluster":
		return goRedisClient{redis.NewClusterClient(cluster)}
	case "sentinel":
		return goRedisClient{redis.NewFailoverClient(options.Failover())}
	default:
		return goRedisClient{redis.NewClient(options.Simple())}
	}
}

func (c goRedisClient) list(ctx context.Context, pattern string) ([]string, error) {
	cluster, isCluster := c.UniversalClient.(*redis.ClusterClient)
	if !isCluster {
		return c.Keys(ctx, pattern).Result()
	}
	var lock sync.Mutex
	var found []string
	err := cluster.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
		keys, err := master.Keys(ctx, pattern).Result()
		lock.Lock()
		defer lock.Unlock()
		found = append(found, keys...)
		return err
	})
	return found, err
}

func (c goRedisClient) call(ctx context.Context, operation, key, value string) (string, error) {
	switch operation {
	case "set":
		return c.Set(ctx, key, value, 0).Result()
	case "get":
		found, err := c.Get(ctx, key).Result()
		if errors.Is(err, redis.Nil) {
			return "", nil
		}
		return found, err
	case "delete":
		return "", c.Del(ctx, key).Err()
	case "list":
		keys, err := c.list(ctx, key)
		return strings.Join(keys, " "), err
	}
	return "", fmt.Errorf("unknown operation %s", operation)
}
