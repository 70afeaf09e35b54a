'use strict';

const { readFileSync } = require('node:fs');
const { Kafka, logLevel } = require('kafkajs');

function client(bootstrap) {
  return new Kafka({ brokers: [bootstrap], logLevel: logLevel.ERROR, ...login() });
}

/** How the client logs in: CLIENT_LOGIN="MECHANISM USER PASSWORD AUTHORITY", or not at all. */
function login() {
  if (!process.env.CLIENT_LOGIN) return {};
  const [mechanism, username, password, authority] = process.env.CLIENT_LOGIN.split(' ');
  const ca = [readFileSync(authority, 'utf8')];
  return { ssl: { ca }, sasl: { mechanism: mechanism.toLowerCase(), username, password } };
}

module.exports = client;
