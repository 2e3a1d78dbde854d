// A service as a platform runs it: settings from the environment, probes, and an end that loses no request.
import { lookup } from 'node:dns/promises'
import { once } from 'node:events'
import express from 'express'
import { Cluster } from 'hearsay'

const {
  HOSTNAME,
  HEARSAY_BIND = '0.0.0.0:7946',
  HEARSAY_BOOTSTRAP_EXPECT,
  HEARSAY_SEEDS = '',
  HEARSAY_KEYS,
  HEARSAY_TOKEN,
  HEARSAY_READ_TOKEN,
  METRICS_HOST = '0.0.0.0',
  METRICS_PORT = '7947',
  PORT = '8080',
  SHUTDOWN_DELAY_MS = '5000',
  STORAGE_PATH,
  ZONE,
} = process.env

const seeds = HEARSAY_SEEDS.split(',').filter((seed) => seed !== '')

// Listen before the member starts: process 1 of a container never gets a signal that it does not handle.
const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const cluster = await Cluster.start({
  name: HOSTNAME,
  cluster: 'api',
  bind: HEARSAY_BIND,
  seeds,
  ...(HEARSAY_BOOTSTRAP_EXPECT && { bootstrapExpect: Number(HEARSAY_BOOTSTRAP_EXPECT) }),
  keys: HEARSAY_KEYS?.split(','),
  tags: ZONE ? { zone: ZONE } : {},
  ...(STORAGE_PATH && { storage: { path: STORAGE_PATH } }),
})

// /metrics, the live page and the command line. Only HEARSAY_TOKEN allows changes.
if (HEARSAY_TOKEN || HEARSAY_READ_TOKEN) {
  await cluster.listen({
    host: METRICS_HOST,
    port: Number(METRICS_PORT),
    ...(HEARSAY_TOKEN && { token: HEARSAY_TOKEN }),
    ...(HEARSAY_READ_TOKEN && { readToken: HEARSAY_READ_TOKEN }),
  })
}

// With storage, a member also finds its saved peers, which would hide a wrong seed name until all pods restart. So the
// first readiness needs a seed that resolves. A later DNS outage changes nothing.
let hasResolvedSeed = seeds.length === 0
async function isReady() {
  hasResolvedSeed ||= await Promise.any(seeds.map((seed) => lookup(seed.replace(/^\[|]?:\d+$/g, '')))).then(
    () => true,
    () => false,
  )
  return hasResolvedSeed && cluster.health().ready
}

const app = express()
app.get('/', (_request, response) => response.json(cluster.members().map(({ name }) => name)))
// A partition changes neither of them: it must not take every server out of service, and a restart would not bring the others back.
app.get('/readyz', async (_request, response) => response.sendStatus((await isReady()) ? 200 : 503))
app.get(['/healthz', '/livez'], (_request, response) =>
  response.sendStatus(cluster.health().live ? 200 : 503),
)

const server = app.listen(Number(PORT))
await once(server, 'listening')
console.log(`listening on port ${server.address().port}, member at ${cluster.self.address}`)

void stopRequested.then(async () => {
  // Fails /readyz, keeps serving for the delay, closes the server, and leaves the cluster.
  await cluster.shutdown({ server, delayMs: Number(SHUTDOWN_DELAY_MS) })
  process.exit(0)
})
