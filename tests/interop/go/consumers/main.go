// Consumers with franz-go's usual loop, for tests/e2e/groups/pause_judge/consumers.rs, which describes the input and output.
//
//	consumers BOOTSTRAP
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	running := map[string]context.CancelFunc{}
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		words := strings.Fields(input.Text())
		name := words[0]
		if len(words) == 1 {
			running[name]()
			continue
		}

		runs, stop := context.WithCancel(context.Background())
		running[name] = stop
		go func() {
			if err := consume(runs, name, words[1], words[2]); err != nil {
				fmt.Println(name, "died", err)
			}
		}()
	}
}

// Its default policy is earliest.
func consume(runs context.Context, name, topic, protocol string) error {
	options := []kgo.Opt{kgo.SeedBrokers(os.Args[1]), kgo.ClientID(name), kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic),
		kgo.HeartbeatInterval(300 * time.Millisecond), kgo.AutoCommitInterval(300 * time.Millisecond),
		kgo.MetadataMinAge(time.Second), kgo.MetadataMaxAge(2 * time.Second)}
	switch protocol {
	case "Eager":
		options = append(options, kgo.Balancers(kgo.RangeBalancer()))
	case "Consumer":
		options = append(options, kgo.ServerSideBalancer())
	}

	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.Close()

	for {
		fetches := client.PollFetches(runs)
		if runs.Err() != nil {
			return nil
		}
		if err := fetches.Err(); err != nil {
			return err
		}
		fetches.EachRecord(func(record *kgo.Record) {
			fmt.Println(name, record.Partition, record.Offset)
		})
	}
}
