import assert from 'node:assert/strict'
import { request } from '../clients.mjs'
import { listing } from '../listing.mjs'

const PAGE = 'integrations/express-session.md'
const HOSTS = ['express', 'fastify', 'koa']
const STORE =
  "import { HearsaySessions } from 'hearsay/express-session'\nimport { cluster } from './express.mjs'"

export default {
  checks:
    'Express, Fastify and Koa see each login and logout on every server, and sessions outlive all servers',
  packages: ['koa@4.0.0', 'koa-session@7.0.2'],
  files: {
    'express.mjs': `import express from 'express'
const app = express()
${listing(PAGE, "from 'express-session'")}
app.get('/login', (request, response) => { request.session.user = request.query.user; response.end() })
app.get('/user', (request, response) => response.send(request.session.user ?? 'anonymous'))
app.get('/logout', (request, response, next) => request.session.destroy((error) => error ? next(error) : response.end()))
export { app as default, cluster }`,
    'fastify.mjs': `import Fastify from 'fastify'
${STORE}
const app = Fastify({ trustProxy: true })
${listing(PAGE, 'fastifySession')}
app.get('/login', async (request) => { request.session.user = request.query.user; return '' })
app.get('/user', async (request) => request.session.user ?? 'anonymous')
app.get('/logout', async (request) => { await request.session.destroy(); return '' })
await app.ready()
export default app.routing`,
    'koa.mjs': `import Koa from 'koa'
${STORE}
const app = new Koa()
${listing(PAGE, 'koa-session')}
app.use((context) => {
  if (context.path === '/login') context.session.user = context.query.user
  context.body = context.session.user ?? 'anonymous'
  if (context.path === '/logout') context.session = null
})
export default app.callback()`,
    'server.mjs': `import { listen, serve } from './agent.mjs'
import express, { cluster } from './express.mjs'
import fastify from './fastify.mjs'
import koa from './koa.mjs'
const hosts = { express, fastify, koa }
serve(cluster, {}, await listen((request, response) => hosts[request.headers['x-app']](request, response)))`,
  },
  async run(fleet) {
    const headers = ({ host, cookie = '' }) => ({ 'x-app': host, 'x-forwarded-proto': 'https', cookie })
    const expectUser = (session, user) =>
      fleet.expect(
        `${session.host} session`,
        ({ url }) => request(`${url}/user`, { headers: headers(session) }),
        user,
      )
    async function login(host, user) {
      const response = await fleet.write(async () => {
        const answer = await fetch(`${fleet.pick().url}/login?user=${user}`, { headers: headers({ host }) })
        await answer.text()
        return answer
      })
      assert.equal(response.status, 200)
      const cookies = response.headers.getSetCookie().map((one) => one.split(';')[0])
      const session = { host, user, cookie: cookies.join('; ') }
      await expectUser(session, user)
      return session
    }
    const [kept, destroyed] = [[], []]
    await fleet.disrupt(async (round) => {
      for (const host of HOSTS) {
        const session = await login(host, `user-${round}`)
        if (round % 2 === 0) kept.push(session)
        else {
          await fleet.write(() => request(`${fleet.pick().url}/logout`, { headers: headers(session) }))
          await expectUser(session, 'anonymous')
          destroyed.push(session)
        }
      }
    })
    for (const session of kept) await expectUser(session, session.user)
    for (const session of destroyed) await expectUser(session, 'anonymous')
  },
}
