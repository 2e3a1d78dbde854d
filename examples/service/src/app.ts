// The HTTP API of the wiki.
import { createServer, type Server as HttpServer } from 'node:http'
import { promisify } from 'node:util'
import express, { type ErrorRequestHandler, type Request } from 'express'
import { ipKeyGenerator, rateLimit } from 'express-rate-limit'
import session from 'express-session'
import type { Logger } from 'pino'
import type { Server } from 'socket.io'
import type { Database, User } from './database.js'
import { env } from './env.js'
import type { Shared } from './shared.js'
import { attachSockets } from './sockets.js'

declare module 'express-session' {
  interface SessionData {
    user: User
  }
}

function reject(status: number, message: string): never {
  throw Object.assign(new Error(message), { status })
}

const userOf = (request: Request): User => request.session.user ?? reject(401, 'log in first')

const asName = (value: unknown): string =>
  typeof value === 'string' && /^[\w-]{1,64}$/.test(value)
    ? value
    : reject(400, 'a name has 1 to 64 letters, digits, hyphens or underscores')

const asText = (value: unknown): string =>
  typeof value === 'string' && !value.includes('\0') ? value : reject(400, 'expected a string without NUL')

export function createApp(
  database: Database,
  logger: Logger,
  shared: Shared,
): { http: HttpServer; io: Server } {
  const app = express().set('trust proxy', 1)
  // haproxy must close idle connections first, or it could send a request into one that is closing.
  const http = createServer({ keepAliveTimeout: 120_000 }, app)
  const sessions = session({
    store: shared.sessions,
    secret: env('SESSION_SECRET'),
    cookie: { maxAge: 7 * 86_400_000, sameSite: 'lax', secure: 'auto' },
    resave: false,
    saveUninitialized: false,
  })
  const io = attachSockets(http, sessions, shared)

  app.get('/readyz', (_request, response) => response.sendStatus(shared.isReady() ? 200 : 503))
  app.use(express.json(), sessions)

  const limitFailedLogins = rateLimit({
    store: shared.failedLogins,
    windowMs: 15 * 60_000,
    limit: 5,
    skipSuccessfulRequests: true,
    keyGenerator: ({ ip = '', body }) => `${ipKeyGenerator(ip)}/${asName(body?.name)}`,
  })
  app.post('/login', limitFailedLogins, async (request, response) => {
    const user = await database.authenticate(asName(request.body.name), asText(request.body.password))
    if (user === undefined) reject(401, 'wrong name or password')
    await promisify(request.session.regenerate).call(request.session)
    request.session.user = user
    // Browsers follow a redirect as soon as its headers arrive, which is before the automatic save.
    await promisify(request.session.save).call(request.session)
    response.redirect(303, '/me')
  })
  app.get('/me', (request, response) => response.json({ name: userOf(request).name }))
  app.post('/logout', async (request, response) => {
    userOf(request)
    await promisify(request.session.destroy).call(request.session)
    io.in(`session:${request.sessionID}`).disconnectSockets(true)
    response.sendStatus(204)
  })

  app.get('/pages/:id', async (request, response) => {
    response.json((await shared.pages.get(asName(request.params.id))) ?? reject(404, 'no such page'))
  })
  app.put('/pages/:id', async (request, response) => {
    userOf(request)
    const page = await database.writePage(asName(request.params.id), asText(request.body?.text))
    await shared.pages.delete(request.params.id)
    response.json(page)
  })

  // Browsers send by HTTP, because Socket.IO drops what a client emits while its connection closes.
  app.post('/messages', (request, response) => {
    const message = { from: userOf(request).name, text: asText(request.body?.text) }
    io.to(request.body.to === undefined ? 'lobby' : `user:${asName(request.body.to)}`).emit(
      'message',
      message,
    )
    response.sendStatus(204)
  })

  app.get('/flags/:name', async (request, response) => {
    response.json({ enabled: await shared.flags.get(asName(request.params.name)) })
  })
  app.put('/flags/:name', async (request, response) => {
    if (!userOf(request).roles.includes('admin')) reject(403, 'only an admin can change flags')
    if (typeof request.body?.enabled !== 'boolean') reject(400, 'enabled must be true or false')
    await shared.flags.set(asName(request.params.name), request.body.enabled)
    response.sendStatus(204)
  })

  const handleError: ErrorRequestHandler = (error, request, response, _next) => {
    if (error.status < 500) return void response.status(error.status).json({ error: error.message })
    logger.error({ err: error, url: request.url }, 'request failed')
    if (!response.headersSent) response.sendStatus(500)
  }
  app.use(handleError)
  return { http, io }
}
