// Answers the requests that tests/recipes/application.py describes, with the recipe's client.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func answer(client *redis.ClusterClient, request string) (string, error) {
	operation, name, _ := strings.Cut(request, " ")
	if operation == "write" {
		return name, client.Set(context.Background(), name, "Hello, "+name, time.Hour).Err()
	}
	return client.Get(context.Background(), name).Result()
}

func main() {
	client := connect()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if text, err := answer(client, lines.Text()); err == nil || errors.Is(err, redis.Nil) {
			fmt.Println("ok", text)
		} else {
			fmt.Printf("error %q\n", err)
		}
	}
}
