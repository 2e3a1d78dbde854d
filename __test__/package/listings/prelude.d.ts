// The names that listings of the manual use without declaring them. A listing's own declaration takes
// precedence.

// hearsay
type Cluster = import('hearsay').Cluster
declare const Cluster: typeof import('hearsay').Cluster
declare const cluster: Cluster
declare const a: Cluster, b: Cluster, c: Cluster
declare const testCluster: import('hearsay/testing').TestCluster
declare const options: import('hearsay').ClusterOptions
declare const online: ReturnType<typeof import('hearsay/presence').presence>
declare const createAdapter: typeof import('hearsay/socket.io').createAdapter
declare const instrument: typeof import('hearsay/opentelemetry').instrument
declare const HearsayEmitter: typeof import('hearsay/mqemitter').HearsayEmitter
declare const HearsaySessions: typeof import('hearsay/express-session').HearsaySessions
declare var hearsay: Cluster | undefined

// Node.js and installed packages
declare const signal: AbortSignal
declare const createServer: typeof import('node:http').createServer
declare const handler: import('node:http').RequestListener
declare const httpServer: import('node:http').Server
declare const requestId: import('node:async_hooks').AsyncLocalStorage<string | undefined>
declare const Server: typeof import('socket.io').Server
declare const io: import('socket.io').Server
declare const socket: import('socket.io-client').Socket
declare const wss: import('ws').WebSocketServer
declare const client: typeof import('@prometheus-io/client')
declare const cron: typeof import('node-cron').default
declare const z: typeof import('zod').z
declare const t: ReturnType<typeof import('@trpc/server').initTRPC.create<Record<never, never>>>
declare const useStorage: () => import('unstorage').Storage
declare const Module: typeof import('@nestjs/common').Module
declare const Injectable: typeof import('@nestjs/common').Injectable
declare const ThrottlerModule: typeof import('@nestjs/throttler').ThrottlerModule

// The types of `app`, of which `code.spec.ts` picks one per listing. Express ships no types, and Koa is not
// installed.
type FastifyApp = import('fastify').FastifyInstance
type NestApp = import('@nestjs/common').INestApplication
type Middleware = (
  request: import('node:http').IncomingMessage,
  response: import('node:http').ServerResponse & { sendStatus(status: number): void },
  next: (error?: unknown) => void,
) => unknown
interface ExpressApp {
  use(...handlers: Middleware[]): void
  use(path: string, ...handlers: Middleware[]): void
  get(path: string, ...handlers: Middleware[]): void
}
interface KoaApp {
  keys: (string | undefined)[]
  use(middleware: unknown): void
}

// Packages that are not installed
declare module '@hocuspocus/extension-database'
declare module 'koa-session'
declare const mercurius: import('fastify').FastifyPluginAsync<{
  schema: string
  resolvers: object
  subscription: object
}>
declare const CacheModule: { register(options: { stores: import('keyv').Keyv[] }): unknown }
interface ImportMeta {
  prerender: boolean
}
declare function defineNitroPlugin(
  plugin: (nitro: { hooks: { hook(name: string, run: () => unknown): void } }) => void,
): unknown

// The reader's application
type Message = { room: string; text: string }
declare const message: import('zod').ZodType<Message>
declare const address: string, day: string, html: string, id: string, room: string, schema: string
declare const seeds: string[]
declare const frame: Buffer
declare const changes: object,
  config: object,
  defaults: object,
  doc: object,
  invoice: object,
  resolvers: object
declare const user: string & { id: string; name: string }
declare const db: {
  users: {
    find(id: string): Promise<{ name: string } | undefined>
    update(id: string, changes: object): Promise<void>
  }
}
declare const database: NonNullable<import('better-auth').BetterAuthOptions['database']> & {
  end(): Promise<void>
}
declare function apply(key: string, value: unknown): void
declare function backup(when: unknown): Promise<void>
declare function charge(invoice: object, options: { fencing: number; signal: AbortSignal }): Promise<void>
declare function copyShard(shard: string, from: string[], signal: AbortSignal): Promise<void>
declare function fetchRows(signal: AbortSignal): Promise<object[]>
declare function handle(id: string): void
declare function processBatch(partition: string, offset: unknown, signal: AbortSignal): Promise<number>
declare function rebalance(added: readonly string[], removed: readonly string[]): void
declare function render(doc: unknown): Promise<Buffer>
declare function requireAdmin(request: unknown, response: unknown, next: () => void): void
declare function runDueJobs(options: { signal: AbortSignal; token: number }): Promise<void>
declare function runImport(signal: AbortSignal): Promise<void>
declare function sendReport(day: string, signal?: AbortSignal): Promise<void>
declare function store(document: unknown): Promise<void>
declare function userOf(request: import('node:http').IncomingMessage): string
declare module 'vitest'
