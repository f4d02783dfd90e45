// A worker of tests/interop/ordered-jobs, with franz-go's defaults. worker.py there describes its log.
//
//	ordered BOOTSTRAP GROUP TOPIC
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const pollTimeout = 500 * time.Millisecond

func note(event string, number int) {
	fmt.Println(event, time.Now().UnixMicro(), number)
}

func work(job *kgo.Record) {
	var number, millis int
	if _, err := fmt.Sscan(string(job.Value), &number, &millis); err != nil {
		log.Fatal(err)
	}

	note("start", number)
	time.Sleep(time.Duration(millis) * time.Millisecond)
	note("end", number)
}

func main() {
	brokers := strings.Split(os.Args[1], ",")
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ShareGroup(os.Args[2]), kgo.ConsumeTopics(os.Args[3]))
	if err != nil {
		log.Fatal(err)
	}

	// Each poll accepts the records of the one before it.
	for {
		limited, cancel := context.WithTimeout(context.Background(), pollTimeout)
		fetches := client.PollFetches(limited)
		cancel()

		note("poll", fetches.NumRecords())
		fetches.EachRecord(work)
	}
}
