package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hamba/avro/v2"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	_ "google.golang.org/protobuf/types/known/timestamppb"
)

type order struct {
	ID    string `json:"id" avro:"id"`
	Price struct {
		Cents    int32  `json:"cents" avro:"cents"`
		Currency string `json:"currency" avro:"currency"`
	} `json:"price" avro:"price"`
	Note *string  `json:"note" avro:"note"`
	Tags []string `json:"tags" avro:"tags"`
}

// schemaScene uses franz-go's client of the registry; see tests/suite/clients/schemas.rs.
type schemaScene struct {
	ctx                  context.Context
	registry             *sr.Client
	bootstrap, directory string
}

func franzSchemas(scene, bootstrap, url, directory string) {
	l := theLogin()
	registry, err := sr.NewClient(sr.URLs(url), sr.BasicAuth(l.user, l.password), sr.DialTLSConfig(l.tls.Clone()))
	must(err, "creating a client of the registry")
	s := schemaScene{context.Background(), registry, bootstrap, directory}
	map[string]func(){"write": s.write, "read": s.read}[scene]()
}

func (s schemaScene) text(name string) []byte {
	text, err := os.ReadFile(filepath.Join(s.directory, name))
	must(err, "reading "+name)
	return text
}

// message is an empty Order, as protoc would generate it.
func (s schemaScene) message() proto.Message {
	files := protoregistry.GlobalFiles
	if known, err := files.FindFileByPath("shop/order.proto"); err == nil {
		return dynamicpb.NewMessage(known.Messages().ByName("Order"))
	}
	var set descriptorpb.FileDescriptorSet
	must(protojson.Unmarshal(s.text("descriptors.json"), &set), "parsing the descriptors")
	for _, described := range set.File {
		file, err := protodesc.NewFile(described, files)
		must(err, "linking "+described.GetName())
		must(files.RegisterFile(file), "adding "+described.GetName())
	}
	return s.message()
}

func (s schemaScene) register(subject, file string, kind sr.SchemaType, references ...sr.SchemaReference) sr.SubjectSchema {
	created, err := s.registry.CreateSchema(s.ctx, subject, sr.Schema{Schema: string(s.text(file)), Type: kind, References: references})
	must(err, "registering "+file)
	return created
}

func (s schemaScene) write() {
	var value order
	must(json.Unmarshal(s.text("order.json"), &value), "parsing the order")
	value.ID = "go"
	text, _ := json.Marshal(value)
	message := s.message()
	must(protojson.Unmarshal(text, message), "converting the order")
	client := franzClient(s.bootstrap)
	defer client.Close()
	send := func(topic string, schema sr.SubjectSchema, index []int, value any, encode func(any) ([]byte, error)) {
		bytes, err := sr.Encode(value, new(sr.ConfluentHeader), schema.ID, index, encode)
		must(err, "encoding "+topic)
		must(client.ProduceSync(s.ctx, &kgo.Record{Topic: topic, Value: bytes}).FirstErr(), "producing "+topic)
	}
	schema := s.register("avro-value", "order.avsc", sr.TypeAvro)
	send("avro", schema, nil, value, func(v any) ([]byte, error) { return avro.Marshal(avro.MustParse(schema.Schema.Schema), v) })
	send("json", s.register("json-value", "order.schema.json", sr.TypeJSON), nil, value, json.Marshal)
	money := s.register("shop/money.proto", "money.proto", sr.TypeProtobuf)
	reference := sr.SchemaReference{Name: money.Subject, Subject: money.Subject, Version: money.Version}
	send("protobuf", s.register("protobuf-value", "order.proto", sr.TypeProtobuf, reference), []int{1}, message,
		func(v any) ([]byte, error) { return proto.Marshal(v.(proto.Message)) })
}

func (s schemaScene) read() {
	unread := map[string]bool{"avro": true, "json": true, "protobuf": true}
	client := franzClient(s.bootstrap, kgo.ConsumeTopics("avro", "json", "protobuf"))
	defer client.Close()
	for len(unread) > 0 {
		fetches := client.PollFetches(s.ctx)
		must(fetches.Err(), "fetching")
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			for _, record := range p.Records {
				text, _ := json.Marshal(s.decode(record))
				fmt.Println(p.Topic, string(text))
				if record.Offset+1 == p.HighWatermark {
					delete(unread, p.Topic)
				}
			}
		})
	}
}

// decode reads a record as the schema says that its prefix or its header names.
func (s schemaScene) decode(record *kgo.Record) (value order) {
	var header sr.ConfluentHeader
	named := record.Value
	if len(record.Headers) > 0 {
		named = append(append([]byte{}, record.Headers[0].Value...), record.Value...)
	}
	id, guid, payload, err := header.DecodeIDOrGUID(named)
	must(err, "reading the id")
	var schema sr.Schema
	if guid == "" {
		schema, err = s.registry.SchemaByID(s.ctx, id)
	} else {
		var found sr.SubjectSchema
		found, err = s.registry.SchemaByGUID(s.ctx, guid)
		schema = found.Schema
	}
	must(err, "fetching the schema")
	switch schema.Type {
	case sr.TypeAvro:
		must(avro.Unmarshal(avro.MustParse(schema.Schema), payload, &value), "decoding Avro")
		return value
	case sr.TypeProtobuf:
		index, rest, err := header.DecodeIndex(payload, 1)
		require(err == nil && index[0] == 1, "the indexes are %v: %v", index, err)
		message := s.message()
		must(proto.Unmarshal(rest, message), "decoding Protobuf")
		payload = []byte(protojson.Format(message))
	}
	must(json.Unmarshal(payload, &value), "decoding JSON")
	return value
}
