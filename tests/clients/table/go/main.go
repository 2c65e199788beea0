// Runs the driver's requests with the Go clients. workers.py describes the protocol.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"sync"
)

const (
	host       = "127.0.0.1"
	masterName = "mymaster"
)

// A cell says how one client is to connect.
type cell struct {
	port      string
	isManual  bool
	addresses []string
	password  string
	tls       *tls.Config
}

type client interface {
	call(ctx context.Context, operation, key, value string) (string, error)
}

var clients sync.Map

func open(name, ports, password string) (client, error) {
	parts := strings.Split(name, "/")
	c := cell{port: parts[1], isManual: parts[2] == "manual", password: password}
	for _, port := range strings.Split(ports, ",") {
		c.addresses = append(c.addresses, host+":"+port)
	}
	if password != "" {
		c.tls = &tls.Config{ServerName: host}
	}
	if parts[0] == "rueidis" {
		return openRueidis(c)
	}
	return openGoRedis(c), nil
}

func serve(name, operation, key, value string) (string, error) {
	if operation == "open" {
		opened, err := open(name, key, value)
		if err == nil {
			clients.Store(name, opened)
		}
		return "", err
	}
	opened, isOpen := clients.Load(name)
	if !isOpen {
		return "", fmt.Errorf("%s is not open", name)
	}
	return opened.(client).call(context.Background(), operation, key, value)
}

func main() {
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		words := strings.Split(input.Text(), "\t")
		go func() {
			result, err := serve(words[1], words[2], words[3], words[4])
			if err != nil {
				fmt.Printf("%s\terror\t%q\n", words[0], err)
			} else {
				fmt.Printf("%s\tok\t%s\n", words[0], result)
			}
		}()
	}
}
