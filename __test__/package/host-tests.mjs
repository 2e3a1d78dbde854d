/**
 * The tests of each library in `HOSTS`: files in __test__/integrations, and scenarios in __test__/system/deployed. `companions` have the
 * same version numbers as the library, and are installed with it. `users` keep the repository's version, but must import the same
 * copy of the library. `comparisons` are files in __test__/integrations/differential. They run only on the newest version, because
 * the memory stores of older versions have bugs of their own.
 *
 * @type {Record<string, { specs?: string[], comparisons?: string[], scenarios?: string[], companions?: string[], users?: string[] }>}
 */
export const HOST_TESTS = {
  next: { scenarios: ['next', 'next-auth'] },
  'socket.io': {
    specs: [
      'socket-io',
      'differential/socket-io',
      'socket-io-handlers',
      'socket-io-input',
      'socket-io-lifecycle',
      'socket-io-recovery',
    ],
    scenarios: ['socket.io', 'socket.io-recovery'],
  },
  'socket.io-adapter': {
    specs: [
      'socket-io',
      'differential/socket-io',
      'socket-io-handlers',
      'socket-io-input',
      'socket-io-lifecycle',
      'socket-io-recovery',
    ],
  },
  '@nestjs/core': {
    specs: ['nestjs', 'nestjs-app'],
    scenarios: ['nestjs'],
    companions: ['@nestjs/common', '@nestjs/platform-express', '@nestjs/platform-fastify'],
  },
  '@nestjs/microservices': { specs: ['nestjs', 'nestjs-app'], scenarios: ['nestjs'] },
  '@nestjs/platform-socket.io': {
    specs: ['nestjs-app'],
    scenarios: ['nestjs'],
    companions: ['@nestjs/websockets'],
  },
  'express-session': { specs: ['express-session', 'differential/sessions'], scenarios: ['sessions'] },
  'better-auth': {
    specs: ['better-auth', 'better-auth-plugins'],
    scenarios: ['better-auth'],
    companions: ['@better-auth/api-key'],
  },
  'express-rate-limit': { specs: ['rate-limit'], comparisons: ['limiters'], scenarios: ['rate-limit'] },
  '@fastify/rate-limit': { specs: ['rate-limit'], comparisons: ['limiters'], scenarios: ['rate-limit'] },
  '@nestjs/throttler': { comparisons: ['limiters'], scenarios: ['nestjs'] },
  'rate-limiter-flexible': { specs: ['limiters'], comparisons: ['limiters'], scenarios: ['rate-limit'] },
  'node-cron': { specs: ['node-cron'], scenarios: ['node-cron'] },
  'graphql-subscriptions': {
    specs: ['pubsub'],
    comparisons: ['emitters'],
    scenarios: ['graphql-subscriptions'],
  },
  'resumable-stream': { specs: ['pubsub-replay'] },
  mqemitter: {
    specs: ['pubsub', 'mqtt-persistence', 'mqtt-limits'],
    comparisons: ['emitters'],
    scenarios: ['mercurius', 'mqtt'],
  },
  '@hocuspocus/server': {
    specs: ['hocuspocus'],
    scenarios: ['hocuspocus'],
    companions: ['@hocuspocus/common', '@hocuspocus/extension-database', '@hocuspocus/provider'],
  },
  '@opentelemetry/api': {
    specs: ['opentelemetry'],
    scenarios: ['opentelemetry'],
    users: [
      '@opentelemetry/sdk-metrics',
      '@opentelemetry/sdk-trace',
      '@opentelemetry/core',
      '@opentelemetry/context-async-hooks',
    ],
  },
  '@fastify/session': { specs: ['express-session', 'differential/sessions'], scenarios: ['sessions'] },
  'koa-session': { scenarios: ['sessions'] },
  keyv: { comparisons: ['storages'], scenarios: ['cache'] },
  'cache-manager': { scenarios: ['cache'] },
  '@nestjs/cache-manager': { scenarios: ['cache'] },
  unstorage: { specs: ['unstorage'], comparisons: ['storages'], scenarios: ['unstorage'] },
  nitropack: { scenarios: ['nitro'] },
  aedes: { specs: ['mqtt-persistence', 'mqtt-limits', 'mqtt-stop', 'mqtt5'], scenarios: ['mqtt'] },
  mercurius: { scenarios: ['mercurius'] },
  'graphql-yoga': { specs: ['pubsub-replay'], comparisons: ['emitters'], scenarios: ['pubsub'] },
  '@trpc/server': { scenarios: ['pubsub'] },
  express: { scenarios: ['request-handler', 'sessions', 'rate-limit'] },
  fastify: { scenarios: ['request-handler', 'sessions', 'rate-limit'] },
  '@prometheus-io/client': { specs: ['../operation/metrics'] },
  'prom-client': { specs: ['../operation/metrics'] },
}
