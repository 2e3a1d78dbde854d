// Tests that streams resume soon after an outage in which no member was declared dead. Options are the defaults.
import { setTimeout as sleep } from 'node:timers/promises'
import { until } from '../../support/until.mjs'
import { PORT } from './lab.mjs'

/** TCP retransmits after about 27 s and 54 s, so the old connection stays silent for longer than `RESUME_MS`. */
const [OUTAGE_MS, RESUME_MS] = [30_000, 18_000]

export const outages = {
  async 'streams resume after a firewall has dropped TCP for 30 s'(lab) {
    lab.connect({ a: { lan: ['10.9.0.1/24'] }, b: { lan: ['10.9.0.2/24'] } })
    const a = await lab.start('a')
    const b = await lab.start('b', [`10.9.0.1:${PORT}`])
    const send = async (text) => {
      await a.call('broadcast', text)
      await a.call('set', [['large', text.repeat(5_000)]])
    }
    const arrivals = (...texts) =>
      Promise.all([
        until(
          'the broadcasts arrive',
          RESUME_MS,
          async () => (await b.call('heard')).join() === texts.join(),
        ),
        until('the value arrives', RESUME_MS, async () => {
          const [value] = await b.call('get', ['large'])
          return value === texts.at(-1).repeat(5_000)
        }),
      ])
    await b.call('subscribe')
    await send('before')
    await arrivals('before')
    lab.cut('a', ['10.9.0.2'], 'ip protocol tcp')
    lab.cut('b', ['10.9.0.1'], 'ip protocol tcp')
    await send('during')
    await sleep(OUTAGE_MS)
    lab.heal()
    const [broadcastMs, valueMs] = await arrivals('before', 'during')
    return { broadcastMs, valueMs }
  },
}
