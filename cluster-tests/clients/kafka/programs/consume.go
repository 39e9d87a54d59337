// Reads records of a topic in a group, with franz-go: consume BOOTSTRAP TOPIC GROUP COUNT
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	count, err := strconv.Atoi(os.Args[4])
	if err != nil {
		log.Fatal(err)
	}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(os.Args[1]),
		kgo.ConsumeTopics(os.Args[2]),
		kgo.ConsumerGroup(os.Args[3]),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.DisableAutoCommit(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for count > 0 {
		records := client.PollRecords(context.Background(), count)
		if err := records.Err(); err != nil {
			log.Fatal(err)
		}
		for _, record := range records.Records() {
			fmt.Println(string(record.Value))
		}
		if err := client.CommitRecords(context.Background(), records.Records()...); err != nil {
			log.Fatal(err)
		}
		count -= records.NumRecords()
	}
}
