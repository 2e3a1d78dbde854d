// Starts and stops one server of the wiki. All use of hearsay is in this file: see docs/production/service.md.
import { Cluster } from 'hearsay'
import { cache } from 'hearsay/cache'
import { HearsaySessions } from 'hearsay/express-session'
import { runCoordinator } from 'hearsay/node-cron'
import { presence } from 'hearsay/presence'
import { HearsayStore } from 'hearsay/rate-limit'
import { createAdapter } from 'hearsay/socket.io'
import cron from 'node-cron'
import { pino } from 'pino'
import { createApp } from './app.js'
import { Database } from './database.js'
import { env } from './env.js'

interface Schema {
  state: { [key: `flags/${string}`]: boolean }
}

// Registered first, so that a signal during the start also leads to a graceful shutdown.
const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const host = env('HOST')
const logger = pino()
const database = new Database(env('DATABASE_URL'), logger)

const cluster = await Cluster.start<Schema>({
  cluster: 'wiki',
  name: env('HEARSAY_NAME'),
  bind: `${host}:${env('CLUSTER_PORT')}`,
  seeds: env('HEARSAY_SEEDS').split(','),
  bootstrapExpect: Number(env('HEARSAY_BOOTSTRAP_EXPECT')),
  keys: env('HEARSAY_KEYS').split(','),
  storage: { path: env('STATE_DIRECTORY') },
  logger,
})
// Serves the metrics, the status page and the `hearsay` command.
await cluster.listen({ host, port: Number(env('ADMIN_PORT')), token: env('HEARSAY_TOKEN') })

const { http, io } = createApp(database, logger, {
  isReady: () => cluster.health().ready,
  sessions: new HearsaySessions(cluster, { quota: { entriesMax: 200_000, bytesMax: 200_000_000 } }),
  failedLogins: new HearsayStore(cluster, { prefix: 'login:' }),
  pages: cache(cluster, 'pages', { ttlMs: 60_000, load: (id) => database.readPage(id) }),
  adapter: createAdapter(cluster),
  online: presence(cluster),
  flags: {
    get: (name) => cluster.state.get(`flags/${name}`) ?? false,
    set: (name, enabled) => cluster.state.setAndSpread(`flags/${name}`, enabled),
  },
})
http.listen(Number(env('PORT')), host)

cron.setRunCoordinator(runCoordinator(cluster))
cron.schedule(env('REPORT_SCHEDULE'), ({ date }) => database.writeReport(date), {
  name: 'report',
  distributed: true,
  // By default, node-cron skips a run if a busy event loop delays it by a second.
  missedExecutionTolerance: 60_000,
})

await stopRequested
// Fails the readiness probe, finishes requests and jobs, and hands this server's data over to the others.
await cluster.shutdown({ server: [http, io], timeoutMs: 10_000 })
await database.close()
process.exit(0)
