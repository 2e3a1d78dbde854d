import { mock } from 'node:test'
import test from 'ava'
import { Keyv } from 'keyv'
import { cache, KeyvStore } from '../../ts/cache/index.ts'
import { hearsayStorage } from '../../ts/integrations/better-auth.ts'
import { sessionsOf } from '../../ts/integrations/common/sessions.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { startSteadyMember } from '../support/steady.ts'

const HOUR_MS = 3_600_000

for (const date of ['2024-03-01', '2124-03-01']) {
  test.serial(`stores keep their TTLs in a test that pins the date to ${date}`, async (t) => {
    await using cluster = await startSteadyMember({ profile: 'local' })
    const now = Date.parse(date)
    mock.timers.enable({ apis: ['Date'], now })
    t.teardown(() => mock.timers.reset())

    const sessions = sessionsOf(cluster, 'sessions')
    const lasting = (ms: number) => ({ cookie: { expires: new Date(now + ms).toISOString() } })
    await sessions.set('id', lasting(HOUR_MS), 1)
    t.deepEqual(sessions.get('id'), lasting(HOUR_MS))
    await sessions.touch('id', lasting(2 * HOUR_MS), 1)
    t.deepEqual(sessions.get('id'), lasting(2 * HOUR_MS))
    // The cookie's expiry is constant while the TTL runs, so the session's age decides whether it is renewed.
    const { state } = cluster.namespace('sessions', { codec: 'json' })
    for (const renew of ['touch', 'set'] as const) {
      for (const ageMs of [0, HOUR_MS / 4]) {
        const sid = `${renew} after ${ageMs} ms`
        const { at } = state.get('+id') as { at: number }
        state.set(`+${sid}`, { at: at - ageMs, data: lasting(2 * HOUR_MS) })
        await sessions[renew](sid, lasting(2 * HOUR_MS), 1)
        t.is('renewed' in (state.get(`+${sid}`) as object), ageMs > 0, sid)
      }
    }
    await sessions.set('id', lasting(-1), 1)
    t.is(sessions.get('id'), undefined)

    const auth = hearsayStorage(cluster)
    const login = JSON.stringify({ session: { token: 'token' } })
    await auth.set('token', login, 3_600)
    t.is(await auth.get('token'), login)

    const { resetTime } = await new HearsayStore(cluster).increment('client')
    t.is(Math.round((resetTime.getTime() - now) / 1_000), 60)

    const keyv = new Keyv({ store: new KeyvStore(cache(cluster, 'values')) })
    await keyv.set('key', 'value', HOUR_MS)
    t.is(await keyv.get('key'), 'value')
  })
}
