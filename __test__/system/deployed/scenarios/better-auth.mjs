import assert from 'node:assert/strict'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { isDatabaseFailure, retry } from '../database.mjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

/** better-auth replaces some errors of its database by its own. */
const isTransient = (error) => isDatabaseFailure(error) || /Failed to (create|get)/i.test(error.message)

export default {
  checks:
    'a reset link works once, and role changes, revocations, deleted API keys and rate limits reach every server',
  packages: ['@better-auth/api-key@1.7.32', 'better-auth@1.7.33'],
  // The schema depends on the version of better-auth that the project has.
  /** @param {string} directory */
  database: async (directory) => (await import(pathToFileURL(join(directory, 'adapter.mjs')))).default,
  files: {
    'adapter.mjs': `import { memoryAdapter } from 'better-auth/adapters/memory'
import { admin } from 'better-auth/plugins'
export default memoryAdapter({ user: [], session: [], account: [], verification: [] })({ plugins: [admin()] })`,
    'server.mjs': `import { apiKey } from '@better-auth/api-key'
import { admin } from 'better-auth/plugins'
import { faults } from 'hearsay/testing'
import { query, serve } from './agent.mjs'
import local from './adapter.mjs'
const methods = Object.keys(local).filter((name) => typeof local[name] === 'function')
const remote = Object.fromEntries(methods.map((method) => [method, (...args) => query(method, ...args)]))
const adapter = { ...remote, id: 'remote', transaction: (work) => work(adapter) }
const database = () => adapter
let mailed
const application = {
  baseURL: 'http://127.0.0.1',
  secret: process.env.SESSION_SECRET,
  telemetry: { enabled: false },
  plugins: [admin({ defaultRole: 'admin' }), apiKey({ storage: 'secondary-storage', rateLimit: { enabled: false } })],
  emailAndPassword: {
    enabled: true,
    sendResetPassword: async ({ token }) => { mailed = token },
    password: { hash: async (text) => text, verify: async ({ hash, password }) => hash === password },
  },
}
${listing('integrations/better-auth.md', 'betterAuth(', { 'betterAuth({': 'betterAuth({ ...application,' })}
const member = await cluster()
serve(member, {
  cut: (addresses) => void faults(member).cut(addresses),
  heal: () => void faults(member).heal(),
  root: () => member.root(),
  works: async (key) => (await auth.api.verifyApiKey({ body: { key } })).valid,
  api: (name, cookie, body) => auth.api[name]({ headers: new Headers({ cookie }), body }),
  async signUp(email) {
    const body = { name: email, email, password: 'first password' }
    const { headers, response } = await auth.api.signUpEmail({ body, returnHeaders: true })
    return { id: response.user.id, email, cookie: headers.getSetCookie().map((one) => one.split(';')[0]).join('; ') }
  },
  async resetLink(email) {
    await auth.api.requestPasswordReset({ body: { email } })
    return mailed
  },
  async signInStatus(client) {
    const headers = { 'x-forwarded-for': client, 'content-type': 'application/json' }
    return (await auth.handler(new Request('http://127.0.0.1/api/auth/sign-in/email', { method: 'POST', headers, body: '{}' }))).status
  },
})`,
  },
  async run(fleet) {
    let [count, resets] = [0, 0]
    const call = (...args) => retry(() => fleet.pick().call(...args), isTransient)
    const signUp = () => retry(() => fleet.pick().call('signUp', `user-${++count}@example.com`), isTransient)
    const roleOn = async (server, { cookie }) =>
      (await retry(() => server.call('api', 'getSession', cookie), isTransient))?.user.role
    // The database makes every call slow, so its duration does not show whether all servers confirmed a write.
    const expectRole = (user, role) =>
      fleet.each((server) =>
        eventually(`role on ${server.name}`, async () => (await roleOn(server, user)) ?? null, role),
      )
    async function prepare() {
      const user = await signUp()
      return { user, token: await call('resetLink', user.email) }
    }
    async function consume(token) {
      const body = { token, newPassword: 'second password' }
      const outcomeOf = (error) => {
        if (isTransient(error)) return 'failed'
        assert.match(error.message, /invalid token/i)
        return 'rejected'
      }
      const outcomes = await fleet.each((server) =>
        server.call('api', 'resetPassword', '', body).then(() => 'accepted', outcomeOf),
      )
      const accepted = outcomes.filter((outcome) => outcome === 'accepted').length
      // The database can fail before or after the token is consumed.
      assert.ok(accepted === 1 || (accepted === 0 && outcomes.includes('failed')), `one link: ${outcomes}`)
      resets += accepted
    }
    async function limited() {
      const [client, statuses] = [`127.1.${++count >> 8}.${count & 255}`, []]
      for (let hit = 0; hit < 4; hit++) statuses.push(await fleet.pick().call('signInStatus', client))
      return statuses.map((status) => status === 429)
    }

    /** A server that is cut off uses two API keys after one was deleted and the other disabled. */
    async function revokeKeys({ cookie }) {
      const [first, second, last] = fleet.servers
      const api = (name, body) => retry(() => first.call('api', name, cookie, body), isTransient)
      const keys = [
        await api('createApiKey', {}),
        await api('createApiKey', {}),
        await api('createApiKey', {}),
      ]
      const workOn = (server) => Promise.all(keys.map(({ key }) => server.call('works', key)))
      const inSync = async () => new Set(await fleet.each((server) => server.call('root'))).size === 1
      await eventually('replicated API keys', inSync)
      await last.call('cut', [first.address, second.address])
      await api('deleteApiKey', { keyId: keys[0].id })
      await api('updateApiKey', { keyId: keys[1].id, enabled: false })
      assert.deepEqual(await workOn(last), [true, true, true])
      await last.call('heal')
      await eventually('a healed partition', inSync)
      for (const server of fleet.servers) assert.deepEqual(await workOn(server), [false, false, true])
    }

    const boss = await signUp()
    await revokeKeys(boss)
    // Made one round before they are used, so that they cross the crash and each replacement.
    let pending = await prepare()
    await fleet.disrupt(async () => {
      const { user, token } = pending
      await expectRole(user, 'admin')
      await consume(token)
      await call('api', 'setRole', boss.cookie, { userId: user.id, role: 'user' })
      await expectRole(user, 'user')
      await call('api', 'revokeUserSessions', boss.cookie, { userId: user.id })
      await expectRole(user, null)
      await eventually('three sign-ins for all servers', limited, [false, false, false, true])
      pending = await prepare()
    })
    assert.ok(resets > 0, 'no reset link was accepted')
  },
}
