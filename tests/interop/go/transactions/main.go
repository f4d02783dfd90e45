// The three transactions of tests/e2e/partition_transactions/clients_with_peers.rs.
//
//	transactions franz|sarama BOOTSTRAP
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	time.AfterFunc(2*time.Minute, func() { log.Fatal("timed out") })
	if os.Args[1] == "franz" {
		withFranz(os.Args[2])
	} else {
		withSarama(os.Args[2:])
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// A session of franz-go commits the offsets that it has polled, so only its first transaction has one.
func withFranz(bootstrap string) {
	ctx, seed, id := context.Background(), kgo.SeedBrokers(bootstrap), kgo.TransactionalID("copier")
	session := must(kgo.NewGroupTransactSession(seed, id, kgo.ConsumerGroup("copy"), kgo.ConsumeTopics("in"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DefaultProduceTopic("out")))
	var records []*kgo.Record
	for len(records) == 0 || string(records[len(records)-1].Value) != "last" {
		records = append(records, session.PollFetches(ctx).Records()...)
	}
	write := func() {
		check(session.Begin())
		for _, record := range records {
			check(session.ProduceSync(ctx, kgo.SliceRecord(record.Value)).FirstErr())
		}
	}
	write()
	must(session.End(ctx, kgo.TryCommit))
	write()
	must(session.End(ctx, kgo.TryAbort))
	write()
	_, _, err := must(kgo.NewClient(seed, id)).ProducerID(ctx)
	check(err)
	if _, err := session.End(ctx, kgo.TryCommit); !errors.Is(err, kerr.ProducerFenced) {
		log.Fatal("the commit of a fenced producer: ", err)
	}
}

func withSarama(bootstrap []string) {
	config := sarama.NewConfig()
	config.Version = sarama.V2_8_0_0
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Transaction.ID = "copier"
	partition := must(must(sarama.NewConsumer(bootstrap, config)).ConsumePartition("in", 0, sarama.OffsetOldest))
	var records []*sarama.ConsumerMessage
	for len(records) == 0 || string(records[len(records)-1].Value) != "last" {
		records = append(records, <-partition.Messages())
	}
	producer := must(sarama.NewSyncProducer(bootstrap, config))
	write := func(offset int64) {
		check(producer.BeginTxn())
		for _, record := range records {
			_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: "out", Value: sarama.ByteEncoder(record.Value)})
			check(err)
		}
		check(producer.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{"in": {{Offset: offset}}}, "copy"))
	}
	write(records[len(records)-1].Offset + 1)
	check(producer.CommitTxn())
	write(1)
	check(producer.AbortTxn())
	write(2)
	must(sarama.NewSyncProducer(bootstrap, config))
	if err := producer.CommitTxn(); !errors.Is(err, sarama.ErrProducerFenced) {
		log.Fatal("the commit of a fenced producer: ", err)
	}
}
