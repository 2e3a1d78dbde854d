// The built library, as users run it.

const load = (path: string) => import(new URL(`../../dist/${path}.js`, import.meta.url).href)

export const { Cluster }: typeof import('../../ts/index.js') = await load('index')
export const { cache, KeyvStore, nextUseCacheHandler }: typeof import('../../ts/cache/index.js') =
  await load('cache/index')
export const { counters }: typeof import('../../ts/counters/index.js') = await load('counters/index')
export const { createTestCluster }: typeof import('../../ts/testing.js') = await load('testing')
export const { hearsayStorage }: typeof import('../../ts/integrations/better-auth.js') =
  await load('integrations/better-auth')
export const { HearsaySessions }: typeof import('../../ts/integrations/express-session.js') = await load(
  'integrations/express-session',
)
export const { HearsayDocuments }: typeof import('../../ts/integrations/hocuspocus.js') =
  await load('integrations/hocuspocus')
export const { HearsayPersistence }: typeof import('../../ts/integrations/mqemitter.js') =
  await load('integrations/mqemitter')
export const {
  HearsayClient,
  HearsayServer,
}: typeof import('../../ts/integrations/nestjs-microservices.js') = await load(
  'integrations/nestjs-microservices',
)
export const { runCoordinator }: typeof import('../../ts/integrations/node-cron.js') =
  await load('integrations/node-cron')
export const { RateLimiterHearsay }: typeof import('../../ts/integrations/rate-limiter-flexible.js') =
  await load('integrations/rate-limiter-flexible')
export const { createAdapter }: typeof import('../../ts/integrations/socket-io.js') =
  await load('integrations/socket-io')
export const { instrument }: typeof import('../../ts/integrations/opentelemetry.js') = await load(
  'integrations/opentelemetry',
)
