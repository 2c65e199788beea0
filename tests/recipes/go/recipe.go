package main

import "github.com/redis/go-redis/v9"

// connect lets the package compile for the linters. The test replaces this file with the recipe.
func connect() *redis.ClusterClient {
	panic("run scripts/pytest tests/recipes")
}
