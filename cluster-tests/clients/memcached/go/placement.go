// Stores the keys of the file MEMCACHED_KEYS on MEMCACHED_SERVERS, which are `HOST:PORT:WEIGHT` with spaces between them, with
// gomemcache. It knows no weights.
package main

import (
	"log"
	"os"
	"strings"
	"time"

	"github.com/bradfitz/gomemcache/memcache"
)

func main() {
	servers := strings.Fields(os.Getenv("MEMCACHED_SERVERS"))
	for at, server := range servers {
		servers[at] = server[:strings.LastIndexByte(server, ':')]
	}
	client := memcache.New(servers...)
	client.Timeout = 30 * time.Second
	keys, err := os.ReadFile(os.Getenv("MEMCACHED_KEYS"))
	if err != nil {
		log.Fatal(err)
	}
	for _, key := range strings.Fields(string(keys)) {
		if err := client.Set(&memcache.Item{Key: key, Value: []byte("x")}); err != nil {
			log.Fatal(key, ": ", err)
		}
	}
}
