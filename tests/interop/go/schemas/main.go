// Calls the routes of a schema registry with franz-go's client: SCHEMA_REGISTRY_URL.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"

	"github.com/twmb/franz-go/pkg/sr"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal(found, expected any) {
	if !reflect.DeepEqual(found, expected) {
		panic(fmt.Sprintf("%#v is not %#v", found, expected))
	}
}

func code(err error) int {
	var response *sr.ResponseError
	if !errors.As(err, &response) {
		panic(fmt.Sprint("no error code: ", err))
	}
	return response.ErrorCode
}

func main() {
	ctx, client := context.Background(), must(sr.NewClient(sr.URLs(os.Args[1])))
	equal(len(must(client.SupportedTypes(ctx))), 3)
	item := sr.Schema{Type: sr.TypeProtobuf, Schema: `syntax = "proto3"; message Item { int32 n = 1; }`}
	cart := sr.Schema{
		Type:       sr.TypeProtobuf,
		Schema:     `syntax = "proto3"; import "item.proto"; message Cart { Item item = 1; }`,
		References: []sr.SchemaReference{{Name: "item.proto", Subject: "item", Version: 1}},
	}
	owned := sr.Schema{Schema: `"int"`, SchemaMetadata: &sr.SchemaMetadata{Properties: map[string]string{"owner": "shop"}}}
	subjects := []string{"item", "cart", "json", "owned/avro"}
	for index, schema := range []sr.Schema{item, cart, {Type: sr.TypeJSON, Schema: `{"type":"string"}`}, owned} {
		subject := subjects[index]
		created := must(client.CreateSchema(ctx, subject, schema))
		equal([]int{created.ID, created.Version}, []int{index + 1, 1})
		equal(must(client.LookupSchema(ctx, subject, schema)).ID, created.ID)
		equal(must(client.SchemaByID(ctx, created.ID)), created.Schema)
		equal(must(client.SchemaByGUID(ctx, created.GUID)).Schema, created.Schema)
		equal(must(client.SchemaIDsByGUID(ctx, created.GUID)), []sr.ContextID{{Context: ".", ID: created.ID}})
		equal(must(client.SchemaTextByID(ctx, created.ID)), created.Schema.Schema)
		equal(must(client.SchemaTextByVersion(ctx, subject, -1)), created.Schema.Schema)
		equal(must(client.SubjectsByID(ctx, created.ID)), []string{subject})
		equal(must(client.CheckCompatibility(ctx, subject, -1, schema)).Is, true)
	}
	equal(len(must(client.AllSchemas(ctx))), 4)
	equal(must(client.Contexts(ctx)), []string{"."})
	equal(must(client.SchemaReferences(ctx, "item", 1))[0].Subject, "cart")
	equal(must(client.CreateSchema(ctx, "owned/avro", sr.Schema{Schema: `"long"`})).SchemaMetadata, owned.SchemaMetadata)
	equal(must(client.SubjectVersions(ctx, "owned/avro")), []int{1, 2})

	equal(client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatFull}, "json")[0].Level, sr.CompatFull)
	equal(client.Compatibility(ctx, "json")[0].Level, sr.CompatFull)
	_, err := client.CreateSchema(ctx, "json", sr.Schema{Type: sr.TypeJSON, Schema: `{}`})
	equal(code(err), 40901)
	equal(client.ResetCompatibility(ctx, "json")[0].Err, nil)
	equal(client.SetMode(ctx, sr.ModeImport, "moved")[0].Mode, sr.ModeImport)
	equal(client.Mode(ctx, "moved")[0].Mode, sr.ModeImport)
	equal(must(client.CreateSchemaWithIDAndVersion(ctx, "moved", sr.Schema{Schema: `"bytes"`}, 70, 3)).ID, 70)
	equal(client.ResetMode(ctx, "moved")[0].Err, nil)

	equal(code(client.DeleteSchema(ctx, "item", 1, sr.SoftDelete)), 42206)
	equal(must(client.DeleteSubject(ctx, "cart", sr.SoftDelete)), []int{1})
	equal(must(client.DeleteSubject(ctx, "cart", sr.HardDelete)), []int{1})
	equal(must(client.Subjects(ctx)), []string{"item", "json", "moved", "owned/avro"})
	fmt.Println("all is well")
}
