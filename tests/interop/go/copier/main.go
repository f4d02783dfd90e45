// A copier of tests/e2e/chaos/transactional_copy.rs, with franz-go. It runs until its input is closed.
//
//	copier BOOTSTRAP INPUT OUTPUT GROUP
package main

import (
	"context"
	"io"
	"log"
	"math/rand"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func check(err error) {
	if err != nil {
		log.Fatal("copier franz-go exits: ", err)
	}
}

func main() {
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	ctx := context.Background()
	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.ConsumeTopics(os.Args[2]), kgo.DefaultProduceTopic(os.Args[3]), kgo.ConsumerGroup(os.Args[4]),
		kgo.TransactionalID("franz-go"), kgo.TransactionTimeout(15*time.Second), kgo.SessionTimeout(10*time.Second),
		kgo.RebalanceTimeout(20*time.Second), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets())
	check(err)
	for {
		records := session.PollFetches(ctx).Records()
		commit, value := kgo.TryCommit, "franz-go"
		if rand.Intn(5) == 0 {
			commit, value = kgo.TryAbort, "aborted"
		}
		check(session.Begin())
		for index, record := range records {
			records[index] = kgo.KeyStringRecord(string(record.Value), value)
		}
		check(session.ProduceSync(ctx, records...).FirstErr())
		_, err := session.End(ctx, commit)
		check(err)
	}
}
