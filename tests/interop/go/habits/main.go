// Consumers with franz-go that have the habits of tests/e2e/console/healthy_groups.rs.
//
//	habits BOOTSTRAP HABIT...
package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	for _, habit := range os.Args[2:] {
		go consume(os.Args[1], habit)
	}
	select {}
}

func consume(bootstrap, habit string) {
	name := "franz-" + habit
	options := []kgo.Opt{kgo.SeedBrokers(bootstrap), kgo.ClientID(name), kgo.ConsumerGroup(name), kgo.ConsumeTopics(name)}
	if habit != "slow" && habit != "bursty" {
		options = append(options, kgo.DisableAutoCommit())
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	limit := 500
	if habit == "counts" || habit == "blocks" {
		limit = 1
	}
	count, committed := 0, time.Now()
	commit := func() {
		if err := client.CommitUncommittedOffsets(context.Background()); err != nil {
			log.Print(err)
		}
		committed = time.Now()
	}
	for {
		wait, cancel := context.WithTimeout(context.Background(), time.Second)
		polled := client.PollRecords(wait, limit).NumRecords()
		cancel()
		count += polled
		switch {
		case habit == "slow" || habit == "bursty":
			time.Sleep(time.Duration(polled) * 100 * time.Millisecond)
		case habit == "blocks" && count > 10:
			select {}
		case habit == "blocks", habit == "counts" && polled > 0 && count%100 == 0:
			commit()
		case habit == "timed" && time.Since(committed) > 90*time.Second:
			commit()
		case habit == "sleeps" && count > 0 && polled < 5:
			commit()
			time.Sleep(45 * time.Second)
		}
	}
}
