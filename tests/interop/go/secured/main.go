// franz-go with each librdkafka config file: writes its name to "orders", reads it back in a group, and prints
// "FILE: ok" or "FILE: ERROR".
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func main() {
	for _, file := range os.Args[1:] {
		if err := round(context.Background(), file); err != nil {
			fmt.Printf("%s: %v\n", file, err)
		} else {
			fmt.Printf("%s: ok\n", file)
		}
	}
}

func read(file string) []byte {
	content, err := os.ReadFile(file)
	if err != nil {
		log.Fatal(err)
	}
	return content
}

func options(file string) []kgo.Opt {
	config := map[string]string{}
	for _, line := range strings.Split(string(read(file)), "\n") {
		key, value, _ := strings.Cut(line, "=")
		config[key] = value
	}
	options := []kgo.Opt{kgo.SeedBrokers(config["bootstrap.servers"]), kgo.ConsumerGroup("app-" + file), kgo.ConsumeTopics("orders")}
	if strings.HasSuffix(config["security.protocol"], "SSL") {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(read(config["ssl.ca.location"]))
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	if strings.HasPrefix(config["security.protocol"], "SASL") {
		user, password := config["sasl.username"], config["sasl.password"]
		mechanisms := map[string]sasl.Mechanism{
			"PLAIN":         plain.Auth{User: user, Pass: password}.AsMechanism(),
			"SCRAM-SHA-256": scram.Auth{User: user, Pass: password}.AsSha256Mechanism(),
			"SCRAM-SHA-512": scram.Auth{User: user, Pass: password}.AsSha512Mechanism(),
		}
		options = append(options, kgo.SASL(mechanisms[config["sasl.mechanism"]]))
	}
	return options
}

func round(ctx context.Context, file string) error {
	client, err := kgo.NewClient(options(file)...)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.Ping(ctx); err != nil {
		return err
	}
	if err := client.ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte(file)}).FirstErr(); err != nil {
		return err
	}
	for {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for _, record := range fetches.Records() {
			if string(record.Value) == file {
				return nil
			}
		}
	}
}
