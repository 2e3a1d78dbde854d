import test from 'ava'
import { type BetterAuthOptions, betterAuth } from 'better-auth'
import { memoryAdapter } from 'better-auth/adapters/memory'
import { admin } from 'better-auth/plugins'
import type { Cluster } from '../../ts/index.ts'
import {
  type AuthStorage,
  type AuthStorageOptions,
  hearsayStorage,
} from '../../ts/integrations/better-auth.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import {
  createSteadyCluster,
  DEFAULT_DETECTION,
  OUTLASTS_STALL_MS,
  restoreTimeouts,
} from '../support/steady.ts'
import { until } from '../support/until.ts'

const PASSWORD = 'password123'
const WAIT = { timeoutMs: 60_000 }

/** Creates a better-auth instance on each member, sharing one database. New users are administrators. */
function sites(
  clusters: readonly Cluster[],
  more: Pick<BetterAuthOptions, 'session' | 'rateLimit'> = {},
  options: AuthStorageOptions = {},
) {
  const tables = { user: [], session: [], account: [], verification: [] }
  const links: string[] = []
  const make = (cluster: Cluster) =>
    betterAuth({
      baseURL: 'http://localhost',
      secret: 'a secret for this test alone, 0123456789',
      logger: { disabled: true },
      telemetry: { enabled: false },
      database: memoryAdapter(tables),
      secondaryStorage: hearsayStorage(cluster, options),
      plugins: [admin({ defaultRole: 'admin' })],
      emailAndPassword: {
        enabled: true,
        sendResetPassword: async ({ token }) => void links.push(token),
        password: { hash: async (text) => text, verify: async ({ hash, password }) => hash === password },
      },
      ...more,
    })
  type Site = ReturnType<typeof make>
  const all = clusters.map(make) as [Site, Site, Site]
  const signUp = async (name: string) => {
    const body = { name, email: `${name}@example.com`, password: PASSWORD }
    const { headers, response } = await all[0].api.signUpEmail({ body, returnHeaders: true })
    const cookie = headers
      .getSetCookie()
      .map((one) => one.split(';')[0])
      .join('; ')
    return { ...body, id: response.user.id, token: response.token ?? '', headers: new Headers({ cookie }) }
  }
  return { all, links, signUp }
}

staggerTests()

test('after a crash, demoted administrators have no rights and each reset link works once', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const { all, links, signUp } = sites(tc.clusters, { session: { storeSessionInDatabase: true } })
  const [a, b, c] = all
  const boss = await signUp('boss')
  const people = await Promise.all(Array.from({ length: 10 }, (_, n) => signUp(`p${n}`)))
  for (const { email } of people) await a.api.requestPasswordReset({ body: { email } })
  await tc.converged(WAIT)
  await tc.clusters[0]?.lock('voters are chosen', () => {}, WAIT)
  await tc.kill(0)
  await tc.converged(WAIT)

  for (const { id, headers } of people) {
    await c.api.listUsers({ headers, query: {} })
    await b.api.setRole({ headers: boss.headers, body: { userId: id, role: 'user' } })
    await t.throwsAsync(c.api.listUsers({ headers, query: {} }), { message: /not allowed/ })
  }
  t.is(links.length, people.length)
  for (const token of links) {
    const body = { token, newPassword: 'password456' }
    const tries = await Promise.allSettled([b, c, b, c].map((site) => site.api.resetPassword({ body })))
    t.is(tries.filter(({ status }) => status === 'fulfilled').length, 1)
  }
})

test('a rate limit applies across servers, and a partitioned server enforces it without a quorum', async (t) => {
  await using tc = await createSteadyCluster(3)
  const rateLimit = { enabled: true, storage: 'secondary-storage', window: 600, max: 4 } as const
  const { all, signUp } = sites(tc.clusters, { rateLimit }, { timeoutMs: OUTLASTS_STALL_MS })
  const { headers } = await signUp('ada')
  const visit = async (server: 0 | 1 | 2, ip: string) => {
    headers.set('x-forwarded-for', ip)
    const response = await all[server].handler(
      new Request('http://localhost/api/auth/get-session', { headers }),
    )
    return response.ok ? ((await response.json()) as { user: { name: string } }).user.name : response.status
  }
  const answers = []
  for (const server of [0, 1, 2, 0, 1, 2] as const) answers.push(await visit(server, '192.0.2.1'))
  t.deepEqual(answers, ['ada', 'ada', 'ada', 'ada', 429, 429])

  restoreTimeouts(tc.clusters[0] as Cluster)
  tc.partition([0], [1, 2])
  const alone = []
  for (let n = 0; n < 5; n++) alone.push(await visit(0, '192.0.2.2'))
  t.deepEqual(alone, ['ada', 'ada', 'ada', 'ada', 429])
})

test('a sign-out survives a renewal of the session across a partition', async (t) => {
  await using tc = await createTestCluster(2)
  const { all, signUp } = sites(tc.clusters)
  const { headers, token } = await signUp('ada')
  await tc.converged(WAIT)
  tc.partition([0], [1])
  await all[0].api.signOut({ headers })
  const expiresAt = new Date(Date.now() + 30 * 86_400_000)
  t.truthy(await (await all[1].$context).internalAdapter.updateSession(token, { expiresAt }))
  tc.heal()
  await tc.converged(WAIT)
  for (const site of all) t.is(await site.api.getSession({ headers }), null)
})

test('the storage accepts 400-day sessions and keys of any length', async (t) => {
  await using tc = await createTestCluster(1)
  const rateLimit = { enabled: true, storage: 'secondary-storage' } as const
  const { all, signUp } = sites(tc.clusters, { session: { expiresIn: 400 * 86_400 }, rateLimit })
  const { headers } = await signUp('ada')
  t.is((await all[0].api.getSession({ headers }))?.user.name, 'ada')
  const token = 'x'.repeat(3_000)
  const link = new Request(`http://localhost/api/auth/reset-password/${token}?callbackURL=/`)
  t.is((await all[0].handler(link)).status, 302)
  await t.throwsAsync(all[0].api.resetPassword({ body: { token, newPassword: PASSWORD } }), {
    message: /Invalid token/,
  })
})

test('a full quota rejects sign-ups, allows revocations, and destroys a session that it cannot update', async (t) => {
  await using tc = await createTestCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const { all, signUp } = sites(tc.clusters, {}, { quota: { entriesMax: 4 } })
  const [ada, bob] = [await signUp('ada'), await signUp('bob')]
  await t.throwsAsync(signUp('eve'), { code: 'ERR_HEARSAY_QUOTA' })
  await all[0].api.revokeSessions({ headers: ada.headers })
  t.is(await all[0].api.getSession({ headers: ada.headers }), null)

  cluster.namespace('better-auth', { quota: { bytesMax: 1 } })
  const { internalAdapter } = await all[0].$context
  await internalAdapter.updateUser(bob.id, { role: 'former administrator' }).catch(() => {})
  t.is(await all[0].api.getSession({ headers: bob.headers }), null)
})

test('values expire, guessed tokens leave no tombstones, and DPoP proofs are counted exactly', async (t) => {
  await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a, b] = tc.clusters.map((cluster) => hearsayStorage(cluster)) as [AuthStorage, AuthStorage]
  for (let n = 0; n < 20; n++) {
    t.is(await a.getAndDelete(`verification:${n}`), null)
    await a.delete(`verification:${n}`)
  }
  t.like(tc.clusters[0]?.metrics().store, { keys: 0, tombstones: 0 })
  await a.set('verification:1', 'again', 0.5)
  await a.set('lasting', '1', 0)
  await until(async () => (await a.get('verification:1')) === null)
  t.is(await a.get('lasting'), '1')

  const counts = await Promise.all([a, b, a, b].map((storage) => storage.increment('dpop-proof:x', 600)))
  t.deepEqual(counts.sort(), [1, 2, 3, 4])
  await tc.kill(0)
  t.is(await b.increment('dpop-proof:x', 600), 5)
  await t.throwsAsync(b.increment('dpop-proof:x', 0), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test("the windows of rate limits mean the same as in better-auth's own storage", async (t) => {
  await using tc = await createSteadyCluster(3)
  const windows = ['600', ' 600 ', 600.5, Number.POSITIVE_INFINITY, 0, '0', -1]
  for (const [n, window] of windows.entries()) {
    const statusesIn = async (storage: 'memory' | 'secondary-storage') => {
      const customRules = { '/ok': { window: window as number, max: '2' as unknown as number } }
      const rateLimit = { enabled: true, storage, customRules }
      const { all } = sites(tc.clusters, { rateLimit }, { timeoutMs: 60_000 })
      const headers = { 'x-forwarded-for': `192.0.2.${100 + n}` }
      const statuses = []
      for (const site of all)
        statuses.push((await site.handler(new Request('http://localhost/api/auth/ok', { headers }))).status)
      return statuses
    }
    t.deepEqual(await statusesIn('secondary-storage'), await statusesIn('memory'), `window ${window}`)
  }
})
