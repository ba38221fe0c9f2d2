// The application of the table that uses microsoft/etcd3. ../run describes its environment and its output.
//
// The library asks for progress notifications by itself, so a response without events is never unexpected.

'use strict';

const { readFileSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

const LEASE_SECONDS = 15;
// In milliseconds.
const CALL_INTERVAL = 500;
const CALL_TIMEOUT = 5000;
const SETUP_TIMEOUT = 120_000;

const { ETCD_ENDPOINTS, ETCD_PREFIX, ETCD_USER, ETCD_PASSWORD, ETCD_CA } = process.env;
const DATA_KEY = `${ETCD_PREFIX}data`;

// Prints one line, even if an error message has several.
function report(text) {
  console.log(text.replaceAll('\n', ' '));
}

function withTimeout(milliseconds, promise) {
  const timeout = sleep(milliseconds).then(() => Promise.reject(new Error('timed out')));
  return Promise.race([promise, timeout]);
}

async function connect() {
  const options = { hosts: ETCD_ENDPOINTS.split(',') };
  if (ETCD_ENDPOINTS.startsWith('https:')) {
    options.credentials = { rootCertificate: readFileSync(ETCD_CA) };
    // Node.js refuses an IP address as the TLS server name.
    options.hosts = options.hosts.map((host) => host.replace('127.0.0.1', 'localhost'));
  }
  if (!ETCD_USER) {
    return new Etcd3(options);
  }
  const auth = { username: ETCD_USER, password: ETCD_PASSWORD };
  // With several hosts, the library would report only the error of the last one.
  const probe = new Etcd3({ ...options, auth, hosts: options.hosts[0] });
  try {
    await probe.get(DATA_KEY);
    return new Etcd3({ ...options, auth });
  } catch (error) {
    // The library cannot have a password while authentication is off.
    if (!error.message.includes('authentication is not enabled')) {
      throw error;
    }
    return new Etcd3(options);
  } finally {
    probe.close();
  }
}

// The library resumes a watch after `disconnected`, but not after `error`.
async function watch(client, name, key) {
  const watcher = await client.watch().key(key).create();
  watcher.on('put', (pair) => report(`event ${name} ${pair.value}`));
  watcher.on('disconnected', (error) => console.error(`watch ${name}: ${error}`));
  watcher.on('error', (error) => report(`lost ${name} ${error}`));
}

async function setUp() {
  const client = await connect();
  await watch(client, 'busy', 'app/busy');
  await watch(client, 'quiet', `${ETCD_PREFIX}quiet`);
  const lease = client.lease(LEASE_SECONDS);
  lease.once('lost', (error) => report(`lost lease ${error}`));
  await lease.put(`${ETCD_PREFIX}lease`).value('held');
  return client;
}

async function call(name, request) {
  const start = performance.now();
  let outcome = 'ok';
  try {
    // The deadline does not cover a login, so the call has a timer too.
    await withTimeout(CALL_TIMEOUT, request.options({ deadline: Date.now() + CALL_TIMEOUT }).exec());
  } catch (error) {
    outcome = `failed ${error}`;
  }
  report(`call ${name} ${Math.round(performance.now() - start)} ${outcome}`);
}

withTimeout(SETUP_TIMEOUT, setUp()).then(
  (client) => {
    report('ready');
    setInterval(() => {
      call('put', client.put(DATA_KEY).value('value'));
      call('get', client.get(DATA_KEY));
    }, CALL_INTERVAL);
  },
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
