// `npm run test:package -- beside [npm pnpm yarn]`: installs the packed library with each package manager, together with the previous and the present
// major version of every library that an integration is for. The core must work there, and each integration must work or say which versions
// it supports. The declarations must compile too.
// Downloads from npm. One line per case; the last is `N passed, N failed`. Needs `npm run build` first.
import { cpSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { choose, must, ROOT, run, tally, temporary, tools } from '../../scripts/build/tools.mjs'

const npx = (name, ...rest) => [...tools.npm, 'exec', '--yes', '--package', name, '--', ...rest]
const MANAGERS = {
  npm: [...tools.npm, 'install', '--no-audit', '--no-fund'],
  // Without hoisting, pnpm gives a package only the peers that it declares and the project's own dependencies.
  pnpm: npx('pnpm@12', 'pnpm', 'install', '--ignore-scripts', '--config.hoist=false'),
  yarn: npx('yarn@1', 'yarn', 'install', '--ignore-scripts', '--non-interactive'),
}

/** For each library its previous and its present major version. */
const LIBRARIES = {
  next: [15, 16],
  'express-rate-limit': [7, 8],
  'express-session': [1, 1],
  'node-cron': [3, 4],
  'graphql-subscriptions': [2, 3],
  '@fastify/rate-limit': [10, 11],
  mqemitter: [6, 7],
  'socket.io-adapter': [1, 2],
  'rate-limiter-flexible': [10, 11],
  '@nestjs/microservices': [11, 12],
  '@hocuspocus/server': [3, 4],
  unstorage: [1, 1],
  'better-auth': [1, 1],
  '@opentelemetry/api': [1, 1],
  '@nestjs/platform-socket.io': [11, 12],
}
/** The libraries whose previous version is refused. The last one is because of the old socket.io-adapter beside it, which it would use. */
const REFUSED = ['next', 'node-cron', 'socket.io-adapter', '@nestjs/platform-socket.io']
/** The entries whose declarations do not compile beside the previous versions. */
const UNTYPED = ['./graphql-subscriptions', './next', './node-cron', './socket.io', './nestjs-websockets']

/** The program that is run there: it uses the core and each integration, and prints the results. */
const PROGRAM = `import { createRequire } from 'node:module'
import { Cluster } from 'hearsay'
const cluster = await Cluster.start()
cluster.state.set('key', 1)
const require = createRequire(import.meta.url)
const uses = {
  next: async () => {
    const { CacheHandler } = require('hearsay/next')
    await new CacheHandler({ dev: false, serverDistDir: '.', fs: {}, _requestHeaders: {}, revalidatedTags: [] }).revalidateTag('a')
  },
  'express-rate-limit': async () => {
    const { rateLimit } = require('express-rate-limit')
    const { HearsayStore } = require('hearsay/rate-limit')
    const limit = rateLimit({ store: new HearsayStore(cluster), keyGenerator: () => 'a', windowMs: 1000 })
    const response = { headersSent: false, setHeader() {}, on() {}, append() {}, getHeader() {} }
    await new Promise((done, failed) => limit({ app: { get() {} }, headers: {}, ip: '127.0.0.1' }, response, (error) => (error ? failed(error) : done())))
  },
  'express-session': async () => {
    const store = new (require('hearsay/express-session').HearsaySessions)(cluster)
    await new Promise((done, failed) => store.set('a', { cookie: {} }, (error) => (error ? failed(error) : done())))
  },
  'node-cron': () => require('node-cron').setRunCoordinator(require('hearsay/node-cron').runCoordinator(cluster)),
  'graphql-subscriptions': async () => {
    const pubsub = new (require('hearsay/graphql-subscriptions').HearsayPubSub)(cluster)
    const heard = (pubsub.asyncIterableIterator ?? pubsub.asyncIterator).call(pubsub, ['a'])
    const next = heard.next()
    await new Promise(setImmediate)
    await pubsub.publish('a', 1)
    if ((await next).value !== 1) throw new Error('heard nothing')
  },
  '@fastify/rate-limit': async () => {
    const Store = require('hearsay/rate-limit').fastifyStore(cluster)
    await new Promise((done, failed) => new Store({}).incr('b', (error) => (error ? failed(error) : done()), 1000, 5))
  },
  mqemitter: async () => {
    const emitter = new (require('hearsay/mqemitter').HearsayEmitter)(cluster)
    await new Promise((heard) => {
      emitter.on('a/+', (_, done) => (done(), heard()), () => emitter.emit({ topic: 'a/b' }))
    })
  },
  'socket.io-adapter': () => require('hearsay/socket.io').createAdapter(cluster),
  'rate-limiter-flexible': async () => {
    const { RateLimiterHearsay } = require('hearsay/rate-limiter-flexible')
    await new RateLimiterHearsay({ storeClient: cluster, points: 1, duration: 1 }).consume('a')
  },
  '@nestjs/microservices': async () => {
    const { HearsayClient, HearsayServer } = require('hearsay/nestjs-microservices')
    const server = new HearsayServer(cluster)
    server.addHandler('a', async (given) => given + 1)
    await new Promise((done) => server.listen(done))
    const { firstValueFrom } = require('rxjs')
    if ((await firstValueFrom(new HearsayClient(cluster).send('a', 1))) !== 2) throw new Error('wrong answer')
  },
  '@hocuspocus/server': async () => {
    const hocuspocus = require('@hocuspocus/server')
    const { HearsayDocuments } = require('hearsay/hocuspocus')
    const server = new hocuspocus.Hocuspocus({ quiet: true, extensions: [new HearsayDocuments(cluster, hocuspocus)] })
    const connection = await server.openDirectConnection('a')
    await connection.transact((document) => document.getText('t').insert(0, 'text'))
    await connection.disconnect()
  },
  'better-auth': async () => {
    const storage = require('hearsay/better-auth').hearsayStorage(cluster)
    await storage.set('a', '1')
    if ((await storage.get('a')) !== '1') throw new Error('the value is lost')
  },
  '@opentelemetry/api': () => require('hearsay/opentelemetry').instrument(cluster)(),
  unstorage: async () => {
    const { hearsayDriver } = require('hearsay/unstorage')
    const storage = require('unstorage').createStorage({ driver: hearsayDriver({ cluster }) })
    await storage.setItem('a', 1)
    if ((await storage.getItem('a')) !== 1) throw new Error('the item is lost')
  },
  '@nestjs/platform-socket.io': () => {
    const { HearsayIoAdapter } = require('hearsay/nestjs-websockets')
    new HearsayIoAdapter(undefined, cluster).createIOServer(undefined)
  },
}
for (const [name, use] of Object.entries(uses)) {
  try {
    await use()
    console.log(name, 'works')
  } catch (error) {
    console.log(name, error.code === 'ERR_HEARSAY_VERSION' && /supports .* and found/.test(error.message) ? 'refused' : error.stack)
  }
}
await cluster.stop()
console.log('the core works')
process.exit()
`

const LOAD_ALL = `for (const entry of Object.keys(require('hearsay/package.json').exports)) {
  require('hearsay' + entry.slice(1))
  if (entry !== './package.json') setImmediate(() => import('hearsay' + entry.slice(1)))
}`

/** What the compiler says of the declarations of the library, but for the entries `left`. */
async function typeErrors(project, left) {
  const entries = Object.keys(JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')).exports)
  const used = entries.filter((name) => name !== './package.json' && !left.includes(name))
  const lines = used.map((name, i) => `import * as entry${i} from 'hearsay${name.slice(1)}'\nentry${i}\n`)
  writeFileSync(join(project, 'types.mts'), lines.join(''))
  const flags = '--noEmit --strict --target es2022 --module nodenext --types node --experimentalDecorators'
  const typeRoots = join(ROOT, 'node_modules/@types')
  const line = [...tools.tsc, ...flags.split(' '), '--typeRoots', typeRoots, 'types.mts']
  const { output } = await run(line, { quiet: true, cwd: project })
  // Other packages may have errors of their own.
  return output.split('\n').filter((text) => /^(\S*node_modules\/hearsay\/|types\.mts|error)/.test(text))
}

const managers = choose(process.argv.slice(2).join() || undefined, Object.keys(MANAGERS))
const { say, end } = tally()
const folder = temporary('beside')
await must([...tools.npm, 'pack', '--ignore-scripts', '--pack-destination', folder])
const packed = readdirSync(folder).find((name) => name.endsWith('.tgz'))
for (const manager of managers) {
  for (const [index, which] of ['previous', 'present'].entries()) {
    const project = join(folder, `${manager}-${which}`)
    mkdirSync(project)
    cpSync(join(folder, packed), join(project, packed))
    const wanted = Object.entries(LIBRARIES).map(([name, versions]) => [name, `^${versions[index]}`])
    // The packages of NestJS go together.
    const nest = `^${LIBRARIES['@nestjs/microservices'][index]}`
    const dependencies = {
      hearsay: `file:${packed}`,
      ...Object.fromEntries(wanted),
      '@nestjs/common': nest,
      '@nestjs/core': nest,
      '@nestjs/websockets': nest,
      // Peer dependencies of these libraries, because yarn 1 does not install them.
      graphql: '^16',
      react: '^19',
      'react-dom': '^19',
      express: '^5',
      rxjs: '^7',
      'reflect-metadata': '^0.2',
      yjs: '^13',
      'y-protocols': '^1',
      lib0: '^0.2',
    }
    writeFileSync(join(project, 'package.json'), JSON.stringify({ private: true, dependencies }))
    writeFileSync(join(project, 'program.mjs'), PROGRAM)
    // With its usual cache, yarn 1 would install an earlier build of the library that has the same name and version.
    const env = { YARN_CACHE_FOLDER: join(folder, 'yarn-cache') }
    const installed = await run(MANAGERS[manager], { quiet: true, cwd: project, env })
    const ran = await run([process.execPath, 'program.mjs'], { quiet: true, cwd: project })
    const missing = Object.keys(LIBRARIES)
      .map((name) => `${name} ${which === 'previous' && REFUSED.includes(name) ? 'refused' : 'works'}`)
      .concat('the core works')
      .filter((line) => !ran.output.split('\n').includes(line))
    const ok = installed.code === 0 && missing.length === 0
    const output = installed.code === 0 ? ran.output : installed.output
    say(ok, `${manager}, ${which}${ok ? '' : `: ${missing.join('; ')}\n${output}`}`)
    const errors = await typeErrors(project, which === 'previous' ? UNTYPED : [])
    say(errors.length === 0, [`${manager}, types, ${which}`, ...errors].join('\n'))
    if (which === 'previous') continue
    const loaded = await run([process.execPath, '--eval', LOAD_ALL], { quiet: true, cwd: project })
    say(loaded.code === 0, `${manager}, every entry point loads\n${loaded.output}`.trim())
  }
}
end()
