import test from 'ava'
import { cache } from '../../ts/cache/index.ts'
import { Cluster } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.ts'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { eventTarget } from '../../ts/integrations/pubsub.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'

const MAKERS: Readonly<Record<string, (cluster: never) => unknown>> = {
  cache: (cluster) => cache(cluster, 'x'),
  HearsaySessions: (cluster) => new HearsaySessions(cluster),
  HearsayPubSub: (cluster) => new HearsayPubSub(cluster),
  HearsayEmitter: (cluster) => new HearsayEmitter(cluster),
  runCoordinator: (cluster) => runCoordinator(cluster),
  eventTarget: (cluster) => eventTarget(cluster),
  HearsayStore: (cluster) => new HearsayStore(cluster),
  createAdapter: (cluster) => createAdapter(cluster),
}

for (const [name, make] of Object.entries(MAKERS)) {
  test(`${name} throws for a missing cluster or an unawaited Cluster.start`, async (t) => {
    const starting = Cluster.start()
    const code = 'ERR_HEARSAY_ARGUMENT'
    t.throws(() => make(starting as never), { code, message: /got a promise: await Cluster\.start\(\)$/ })
    t.throws(() => make(undefined as never), { code, message: /got undefined$/ })
    await (await starting).stop()
  })
}
