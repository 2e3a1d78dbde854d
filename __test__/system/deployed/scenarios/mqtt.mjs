import mqtt from 'mqtt'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

export default {
  checks: 'a client with a session gets its queued QoS 1 and 2 messages on any broker',
  files: {
    'server.mjs': `import { once } from 'node:events'
import { createServer } from 'node:net'
import { serve } from './agent.mjs'
${listing('integrations/mqemitter.md', 'Aedes.createBroker')}
await once(createServer(broker.handle).listen(Number(process.env.PORT), '127.0.0.1'), 'listening')
serve(cluster, {}, [broker])`,
  },
  async run(fleet) {
    const [sent, received] = [[], new Set()]
    async function connected(options, work) {
      const client = mqtt.connect(`mqtt://127.0.0.1:${fleet.pick().port}`, { reconnectPeriod: 0, ...options })
      fleet.defer(() => client.end(true))
      client.on('message', (_, payload) => received.add(String(payload)))
      await new Promise((resolve, reject) => client.once('connect', resolve).on('error', reject))
      await work(client)
      await client.endAsync()
    }
    const device = { clientId: 'device', clean: false }
    const publish = (qos, text) => {
      sent.push(text)
      return connected({}, (client) => client.publishAsync('orders/new', text, { qos }))
    }
    const collect = () =>
      connected(device, () =>
        eventually('missing messages', () => sent.filter((text) => !received.has(text)), []),
      )

    await connected(device, (client) => client.subscribeAsync('orders/#', { qos: 2 }))
    await fleet.disrupt(async (round) => {
      await publish(1, `${round} with QoS 1`)
      await collect()
      // Stays queued until the next round, and so across the crash and each replacement.
      await publish(2, `${round} with QoS 2`)
    })
    await collect()
  },
}
