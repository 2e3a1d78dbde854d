// The same application under Express and under Fastify, with one store for each server.
import { once } from 'node:events'
import { Agent, createServer, get, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { promisify } from 'node:util'
import fastifyCookie from '@fastify/cookie'
import fastifySession, { type FastifySessionOptions, type SessionStore } from '@fastify/session'
// @ts-expect-error: its types are in a separate package
import express from 'express'
// @ts-expect-error: its types are in a separate package
import session from 'express-session'
import Fastify from 'fastify'
import type { SessionData } from '../../../../ts/integrations/express-session.ts'
import type { Call, Job, Site } from './steps.ts'

const SECRET = 'a secret for this test alone, 0123456789'

/** A session as the application sees it, without its ID and its expiry. */
function describe(found: SessionData): string {
  if (!found) return 'none'
  const { cookie, id, __fastifySessionMetadata, ...data } = JSON.parse(JSON.stringify(found))
  return JSON.stringify([data, cookie.originalMaxAge, cookie.sameSite])
}

async function call(
  request: SessionData,
  [name, first, second]: Call,
  startedAt: number,
  host: 'express' | 'fastify',
) {
  const { session } = request
  if (name === 'set') session[first] = second
  else if (name === 'delete') delete session[first]
  else if (name === 'unset') request.session = null
  else if (name === 'touch') session.touch()
  else if (name === 'yield') for (let turn = 0; turn < 100; turn++) await null
  else if (name === 'maxAge' || name === 'sameSite' || name === 'expires') {
    const value = name === 'expires' && first !== false ? new Date(startedAt + first) : first
    // Before @fastify/session 11.2, `options` could also change the defaults of its server.
    if (host === 'express' || !('isPersisted' in session)) session.cookie[name] = value
    else session.options({ ...(name === 'expires' && { maxAge: null }), [name]: value })
  } else if (host === 'express') await promisify(session[name]).call(session)
  else await session[name](...(first ? [first] : []))
}

/** Handles a request, and returns what the application has seen of its session. */
async function handle(request: SessionData, job: Job, host: 'express' | 'fastify'): Promise<string> {
  const cookieOf = () => `${request.session?.cookie.originalMaxAge} ${request.session?.cookie.sameSite}`
  const seen = [describe(request.session)]
  let loadedCookie = cookieOf()
  await job.loaded()
  for (const one of job.calls) {
    if (!request.session) break
    const failure = await call(request, one, job.startedAt, host).catch(
      (error) => error.code ?? error.message,
    )
    seen.push(failure ?? describe(request.session))
    if (one[0] === 'reload' && !failure) loadedCookie = cookieOf()
  }
  request.hasChangedCookie = cookieOf() !== loadedCookie
  return seen.join('\n')
}

export async function expressSite(stores: SessionData[], options: object): Promise<Site & AsyncDisposable> {
  const jobs: Job[] = []
  const apps = stores.map((store) =>
    express()
      .use(session({ ...options, store, secret: SECRET }))
      .use(async (request: SessionData, response: SessionData) =>
        response.send(await handle(request, jobs[request.headers.job] as Job, 'express')),
      )
      // A cookie that cannot be serialized is reported after the response.
      .use((_error: unknown, _request: unknown, _response: unknown, _next: unknown) => {}),
  )
  const on = <T>(all: T[], server: number) => all[server % all.length] as T
  const http = createServer((request, response) =>
    on(apps, Number(request.headers.server))(request, response),
  )
  await once(http.listen(0, '127.0.0.1'), 'listening')
  http.keepAliveTimeout = 0
  const target = {
    host: '127.0.0.1',
    port: (http.address() as AddressInfo).port,
    agent: new Agent({ keepAlive: true }),
  }
  const invoke = (server: number, method: string) =>
    promisify(on(stores, server)[method]).call(on(stores, server))
  return {
    async request(server, cookie, job) {
      const headers = { cookie, server: String(server), job: jobs.push(job) - 1 }
      const [response] = (await once(get({ ...target, headers }), 'response')) as [IncomingMessage]
      const body = Buffer.concat(await response.toArray()).toString()
      return { status: response.statusCode ?? 0, body, setCookie: response.headers['set-cookie']?.at(-1) }
    },
    clear: (server) => invoke(server, 'clear'),
    list: async (server) => [
      await invoke(server, 'length'),
      Object.values(await invoke(server, 'all'))
        .map(describe)
        .sort(),
    ],
    async [Symbol.asyncDispose]() {
      http.closeAllConnections()
      await once(http.close(), 'close')
    },
  }
}

export async function fastifySite(
  stores: SessionStore[],
  options: Partial<FastifySessionOptions>,
): Promise<Site & AsyncDisposable> {
  const jobs: Job[] = []
  const app = Fastify()
  await app.register(fastifyCookie)
  // Each server is a plugin with its own session middleware, because starting Fastify costs more than a whole sequence.
  for (const [n, store] of stores.entries()) {
    await app.register(async (server) => {
      await server.register(fastifySession, { ...structuredClone(options), store, secret: SECRET })
      server.get(`/${n}`, (request) => handle(request, jobs[Number(request.headers.job)] as Job, 'fastify'))
    })
  }
  return {
    async request(server, cookie, job) {
      const headers = { cookie, job: jobs.push(job) - 1 }
      const response = await app.inject({ url: `/${server % stores.length}`, headers })
      // The messages of errors are the store's own.
      const body = response.statusCode === 200 ? response.body : response.json().code
      return { status: response.statusCode, body, setCookie: [response.headers['set-cookie']].flat().at(-1) }
    },
    [Symbol.asyncDispose]: () => app.close(),
  }
}
