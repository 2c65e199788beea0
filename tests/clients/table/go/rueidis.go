package main

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/rueidis"
)

type rueidisClient struct {
	rueidis.Client
	hits atomic.Int64
}

func openRueidis(c cell) (client, error) {
	options := rueidis.ClientOption{InitAddress: c.addresses, Password: c.password, TLSConfig: c.tls}
	if c.port == "sentinel" {
		options.Sentinel = rueidis.SentinelOption{MasterSet: masterName, TLSConfig: c.tls}
	}
	if c.isManual {
		// recipe: rueidis
		options.ConnWriteTimeout = time.Second
		options.Dialer.Timeout = time.Second
		options.Sentinel.Dialer.Timeout = time.Second
		options.Sentinel.Dialer.KeepAlive = time.Second // or it never leaves a silent Sentinel
		options.Sentinel.TopologyRefreshInterval = time.Second
		options.ClusterOption.ShardsRefreshInterval = 500 * time.Millisecond
		// end of recipe
	}
	opened, err := rueidis.NewClient(options)
	return &rueidisClient{Client: opened}, err
}

func text(reply rueidis.RedisResult) (string, error) {
	if rueidis.IsRedisNil(reply.Error()) {
		return "", nil
	}
	return reply.ToString()
}

func (c *rueidisClient) list(ctx context.Context, pattern string) ([]string, error) {
	if c.Mode() != rueidis.ClientModeCluster {
		return c.Do(ctx, c.B().Keys().Pattern(pattern).Build()).AsStrSlice()
	}
	// Without a deadline, the client of a single node repeats a read for as long as that node is dead.
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var found []string
	for _, node := range c.Nodes() {
		keys, err := node.Do(ctx, node.B().Keys().Pattern(pattern).Build()).AsStrSlice()
		if err != nil {
			return nil, err
		}
		found = append(found, keys...)
	}
	return found, nil
}

func (c *rueidisClient) call(ctx context.Context, operation, key, value string) (string, error) {
	switch operation {
	case "set", "put":
		return text(c.Do(ctx, c.B().Set().Key(key).Value(value).Build()))
	case "get":
		return text(c.Do(ctx, c.B().Get().Key(key).Build()))
	case "delete":
		return "", c.Do(ctx, c.B().Del().Key(key).Build()).Error()
	case "list":
		keys, err := c.list(ctx, key)
		return strings.Join(keys, " "), err
	case "cached":
		// recipe: rueidis cache
		reply := c.DoCache(ctx, c.B().Get().Key(key).Cache(), time.Hour)
		// end of recipe
		if reply.IsCacheHit() {
			c.hits.Add(1)
		}
		return text(reply)
	case "hits":
		return fmt.Sprint(c.hits.Load()), nil
	}
	return "", fmt.Errorf("unknown operation %s", operation)
}
