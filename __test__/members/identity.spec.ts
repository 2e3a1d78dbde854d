import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster } from '../../ts/index.js'

test('a process of another service that gets the address of a dead member joins nothing', async (t) => {
  let refused = (_fields: object): void => {}
  const met = new Promise<object>((resolve) => {
    refused = resolve
  })
  const logger = {
    warn: (fields: object, message: string) => {
      if (message.includes('another cluster')) refused(fields)
    },
  }
  await using orders = await Cluster.start({ name: 'orders-1', profile: 'local', logger })
  const dying = await Cluster.start({ name: 'orders-2', profile: 'local', seeds: [orders.self.address] })
  await orders.waitFor({ members: 2 })
  await using mail = await Cluster.start({ name: 'mail-1', profile: 'local' })
  orders.state.set('db', 'orders')
  mail.state.set('db', 'mail')
  const { address } = dying.self
  await dying.stop()
  await using reused = await Cluster.start({ name: 'mail-2', bind: address, seeds: [mail.self.address] })
  t.like(await met, { address, member: 'orders-2' })
  while (orders.member('orders-2')?.liveness !== 'dead') await sleep(20)
  t.deepEqual([orders.size, mail.size, reused.size], [1, 2, 2])
  t.deepEqual(
    [orders.state.get('db'), mail.state.get('db'), reused.state.get('db')],
    ['orders', 'mail', 'mail'],
  )
  t.is(orders.metrics().dropped.otherCluster, 1)
  // A seed that a user names joins the two.
  await orders.join([mail.self.address])
  await Promise.all([orders, mail, reused].map((c) => c.waitFor({ members: 3 })))
})
