// The built library, as users run it.

const load = (path: string) => import(new URL(`../../dist/${path}.js`, import.meta.url).href)

export const { Cluster }: typeof import('../../ts/index.ts') = await load('index')
export const { cache, KeyvStore, nextUseCacheHandler }: typeof import('../../ts/cache/index.ts') =
  await load('cache/index')
export const { counters }: typeof import('../../ts/counters/index.ts') = await load('counters/index')
export const { createTestCluster }: typeof import('../../ts/testing.ts') = await load('testing')
export const { hearsayStorage }: typeof import('../../ts/integrations/better-auth.ts') =
  await load('integrations/better-auth')
export const { HearsaySessions }: typeof import('../../ts/integrations/express-session.ts') = await load(
  'integrations/express-session',
)
export const { HearsayDocuments }: typeof import('../../ts/integrations/hocuspocus.ts') =
  await load('integrations/hocuspocus')
export const { HearsayPersistence }: typeof import('../../ts/integrations/mqemitter.ts') =
  await load('integrations/mqemitter')
export const {
  HearsayClient,
  HearsayServer,
}: typeof import('../../ts/integrations/nestjs-microservices.ts') = await load(
  'integrations/nestjs-microservices',
)
export const { runCoordinator }: typeof import('../../ts/integrations/node-cron.ts') =
  await load('integrations/node-cron')
export const { RateLimiterHearsay }: typeof import('../../ts/integrations/rate-limiter-flexible.ts') =
  await load('integrations/rate-limiter-flexible')
export const { createAdapter }: typeof import('../../ts/integrations/socket-io.ts') =
  await load('integrations/socket-io')
export const { instrument }: typeof import('../../ts/integrations/opentelemetry.ts') = await load(
  'integrations/opentelemetry',
)
