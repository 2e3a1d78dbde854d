import { promisify } from 'node:util'
import test from 'ava'
import { createStorage } from 'unstorage'
import { Cluster } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import type { Broker } from '../../ts/integrations/mqtt/packets.ts'
import { HearsayPersistence } from '../../ts/integrations/mqtt/persistence.ts'
import { resumableStream } from '../../ts/integrations/pubsub/resumable-stream.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'

/** Reads from each integration that stores its data in the shared state. */
async function readAll(cluster: Cluster): Promise<unknown[]> {
  const sessions = new HearsaySessions(cluster)
  const mqtt = new HearsayPersistence(cluster)
  const session = promisify(sessions.get).bind(sessions)('sid')
  const [length, item, keys, stream] = await Promise.all([
    promisify(sessions.length).bind(sessions)(),
    createStorage({ driver: hearsayDriver({ cluster }) }).getItem('config'),
    createStorage({ driver: hearsayDriver({ cluster }) }).getKeys(),
    resumableStream(cluster).publisher.get('stream'),
    mqtt.setup({ id: cluster.self.name } satisfies Broker),
  ])
  const { clientsCount } = await mqtt.countOffline()
  await mqtt.destroy()
  return [(await session)?.user, length, item, keys, stream, clientsCount]
}

test('reads on a joining server wait until it has the shared state', async (t) => {
  await using old = await Cluster.start()
  for (let i = 0; i < 10_000; i++) old.state.set(`fill/${i}`, 'x'.repeat(1_000))
  const sessions = new HearsaySessions(old)
  await new Promise((resolve) => sessions.set('sid', { cookie: {}, user: 'Ann' }, resolve))
  await createStorage({ driver: hearsayDriver({ cluster: old }) }).setItem('config', 7)
  await resumableStream(old).publisher.set('stream', 'DONE')
  const mqtt = new HearsayPersistence(old)
  await mqtt.addSubscriptions({ id: 'client' }, [{ topic: 'news', qos: 1 }])

  await using joining = await Cluster.start({ seeds: [old.self.address], joinTimeoutMs: 10 })
  await joining.waitFor({ members: 2 })
  t.deepEqual(await readAll(joining), ['Ann', 1, 7, ['config'], 'DONE', 1])
  t.deepEqual(await readAll(old), ['Ann', 1, 7, ['config'], 'DONE', 1])
})
