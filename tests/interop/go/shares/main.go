// franz-go in the round of tests/e2e/queues/real_clients_with_peers.rs, in strict mode. It also renews the lock of record 3.
//
//	shares BOOTSTRAP QUEUE DELIVERIES
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	left, err := strconv.Atoi(os.Args[3])
	check(err)
	client, err := kgo.NewClient(kgo.SeedBrokers(os.Args[1]), kgo.ShareGroup(os.Args[2]), kgo.ConsumeTopics(os.Args[2]),
		kgo.ShareMaxRecords(7), kgo.ShareMaxRecordsStrict(), kgo.FetchMaxWait(200*time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				check(result.Err)
			}
		}))
	check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	for left > 0 {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		for _, record := range fetches.Records() {
			number, err := strconv.Atoi(string(record.Value))
			check(err)
			fmt.Println(number, record.DeliveryCount())
			left--
			if number == 3 {
				record.Ack(kgo.AckRenew)
				check(client.FlushAcks(ctx))
			}
			switch {
			case number%10 == 1 && record.DeliveryCount() == 1:
				record.Ack(kgo.AckRelease)
			case number%10 == 2:
				record.Ack(kgo.AckReject)
			default:
				record.Ack(kgo.AckAccept)
			}
		}
		check(client.FlushAcks(ctx))
	}
}
