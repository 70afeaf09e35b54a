'use strict';

// Confluent's serializers for Avro, JSON Schema and Protobuf; see tests/suite/clients/schemas.rs.
//
//   node schemas.js write|read BOOTSTRAP REGISTRY DIRECTORY

const { readFileSync } = require('node:fs');
const { Agent } = require('node:https');
const { createFileRegistry, createMutableRegistry, fromJson, fromJsonString } = require('@bufbuild/protobuf');
const { FileDescriptorSetSchema, file_google_protobuf_timestamp } = require('@bufbuild/protobuf/wkt');
// The index of the package would also load its clients for key stores.
const confluent = (name) => require(`@confluentinc/schemaregistry/dist/${name}`);
const { SchemaRegistryClient } = confluent('schemaregistry-client');
const { AvroSerializer, AvroDeserializer } = confluent('serde/avro');
const { JsonSerializer, JsonDeserializer } = confluent('serde/json');
const { ProtobufSerializer, ProtobufDeserializer } = confluent('serde/protobuf');
const { SerdeType, HeaderSchemaIdSerializer, PrefixSchemaIdSerializer } = confluent('serde/serde');
const client = require('./client.js');

const [scene, bootstrap, url, directory] = process.argv.slice(2);
const [, user, password, authority] = process.env.CLIENT_LOGIN.split(' ');
const text = (name) => readFileSync(`${directory}/${name}`, 'utf8');
const registry = new SchemaRegistryClient({
  baseURLs: [url],
  basicAuthCredentials: { credentialsSource: 'USER_INFO', userInfo: `${user}:${password}` },
  createAxiosDefaults: { proxy: false, httpsAgent: new Agent({ ca: readFileSync(authority) }) },
});

/** The descriptor that protoc would generate. */
function orderMessage() {
  const files = fromJsonString(FileDescriptorSetSchema, text('descriptors.json'));
  files.file.unshift(file_google_protobuf_timestamp.proto);
  return createFileRegistry(files).getMessage('shop.Order');
}

async function write() {
  // From a plain object, these serializers would derive another schema.
  const ids = {
    avro: await registry.register('avro-value', { schemaType: 'AVRO', schema: text('order.avsc') }),
    json: await registry.register('json-value', { schemaType: 'JSON', schema: text('order.schema.json') }),
  };
  const [producer, message] = [client(bootstrap).producer(), orderMessage()];
  await producer.connect();
  for (const [id, schemaIdSerializer] of [['node', PrefixSchemaIdSerializer], ['node-header', HeaderSchemaIdSerializer]]) {
    const order = { ...JSON.parse(text('order.json')), id };
    for (const [topic, Serializer, conf, value] of [
      ['avro', AvroSerializer, { useSchemaId: ids.avro }, order],
      ['json', JsonSerializer, { useLatestVersion: true, validate: true }, order],
      ['protobuf', ProtobufSerializer, { autoRegisterSchemas: true, registry: createMutableRegistry(message) }, fromJson(message, order)],
    ]) {
      const [serializer, headers] = [new Serializer(registry, SerdeType.VALUE, { ...conf, schemaIdSerializer }), {}];
      await producer.send({ topic, messages: [{ value: await serializer.serialize(topic, value, headers), headers }] });
    }
  }
  await producer.disconnect();
}

async function read() {
  const deserializers = {
    avro: new AvroDeserializer(registry, SerdeType.VALUE, {}),
    json: new JsonDeserializer(registry, SerdeType.VALUE, { validate: true }),
    protobuf: new ProtobufDeserializer(registry, SerdeType.VALUE, {}),
  };
  const consumer = client(bootstrap).consumer({ groupId: 'node', maxWaitTimeInMs: 100 });
  const [unread, records] = [new Set(Object.keys(deserializers)), []];
  await consumer.subscribe({ topics: [...unread], fromBeginning: true });
  await new Promise((done, failed) => {
    const eachBatch = async ({ batch }) => {
      records.push(...batch.messages.map((message) => ({ topic: batch.topic, ...message })));
      if (batch.offsetLag() === '0') unread.delete(batch.topic);
      if (unread.size === 0) done();
    };
    consumer.run({ autoCommit: false, eachBatch }).catch(failed);
  });
  await consumer.disconnect();
  for (const { topic, value, headers } of records) {
    const order = await deserializers[topic].deserialize(topic, value, headers);
    console.log(topic, JSON.stringify(order, (key, field) => (key === '$typeName' ? undefined : field)));
  }
}

({ write, read })[scene]().catch((error) => {
  console.error(error);
  process.exit(1);
});
