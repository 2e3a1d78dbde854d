// Shows that each count can count: the real clients use a small service that has one defect.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import test, { type ExecutionContext } from 'ava'
import { Server } from 'socket.io'
import { until } from '../../../support/until.ts'
import { Api, PASSWORD, TIMED, UNTIMED } from './api.ts'
import { Counts, countJobs, countLogLine, FAULTS, type Fault } from './counts.ts'
import { PresenceCheck } from './presence.ts'
import { Users } from './users.ts'

/** Each defect, and what one round of all actions counts for it. */
const DEFECTS = {
  'answers with an error': ['failed requests', 1],
  'cuts a connection': ['failed requests', 1],
  'drops a lobby message': ['lost messages, busy room', 2],
  'drops a direct message': ['lost messages, quiet rooms', 1],
  'repeats a lobby message': ['repeated messages, busy room', 2],
  'repeats a direct message': ['repeated messages, quiet rooms', 1],
  'forgets logins': ['lost logins', 5],
  'ignores logouts': ['undone logouts', 1],
  'omits an online user': ['wrong presence', 2],
  'reports an online user as left': ['wrong presence', 2],
  'serves an old page': ['stale pages', 2],
  'ignores a flag': ['stale flags', 2],
  'allows a guess too many': ['wrong limits', 1],
  'allows a guess too few': ['wrong limits', 4],
} satisfies Record<string, [Fault, number]>
type Defect = keyof typeof DEFECTS

async function startService(t: ExecutionContext, defect?: Defect) {
  const loggedOut = new Set<string>()
  let guessesLeft = defect === 'allows a guess too many' ? 6 : defect === 'allows a guess too few' ? 4 : 5
  let enabled = false
  const http = createServer(async (request, response) => {
    const body = JSON.parse((await text(request)) || '{}')
    const name = request.headers.cookie ?? ''
    const reply = (status: number, json = {}) => response.writeHead(status).end(JSON.stringify(json))
    switch (`${request.method} ${request.url?.split('/')[1]}`) {
      case 'POST login':
        response.setHeader('set-cookie', body.name)
        return reply(body.password === PASSWORD ? 303 : guessesLeft-- > 0 ? 401 : 429)
      case 'GET me':
        return reply(loggedOut.has(name) || defect === 'forgets logins' ? 401 : 200, { name })
      case 'POST logout':
        if (defect !== 'ignores logouts') loggedOut.add(name)
        return reply(defect === 'answers with an error' ? 503 : 200)
      case 'PUT pages':
        return defect === 'cuts a connection' ? response.destroy() : reply(200, { version: 2 })
      case 'GET pages':
        return reply(200, { version: defect === 'serves an old page' ? 1 : 2 })
      case 'PUT flags':
        if (defect !== 'ignores a flag') enabled = body.enabled
        return reply(200)
      case 'GET flags':
        return reply(200, { enabled })
      default: {
        const [room, kind] = [io.to(body.to ?? 'lobby'), body.to ? 'direct' : 'lobby']
        if (defect !== `drops a ${kind} message`) room.emit('message', body)
        if (defect === `repeats a ${kind} message`) room.emit('message', body)
        return reply(200)
      }
    }
  })
  http.keepAliveTimeout = 0
  const io = new Server(http)
  io.on('connection', (socket) => {
    const { auth, headers } = socket.handshake
    void socket.join(auth.lobby ? 'lobby' : `${headers.cookie}`)
    socket.emit('welcome')
  })
  t.teardown(() => io.close())
  await once(http.listen(0, '127.0.0.1'), 'listening')
  return { io, url: `http://127.0.0.1:${(http.address() as AddressInfo).port}` }
}

const faultsOf = (counts: Counts) => counts.faults.map((fault) => [fault, counts.get(fault)])

async function runRound(t: ExecutionContext, defect?: Defect, patience = UNTIMED): Promise<Counts> {
  const { io, url } = await startService(t, defect)
  const counts = new Counts()
  const users = await Users.connect(new Api(url, counts, patience), 2)
  const people = [{ id: 'user-0' }, { id: 'user-1' }]
  io.emit('people', people.slice(defect === 'omits an online user' ? 1 : 0))
  if (defect === 'reports an online user as left') {
    io.emit('changes', { joined: [], left: ['user-0'] })
    io.emit('changes', { joined: people, left: [] })
  }
  const { browsing } = users
  await Promise.all([users.sendToLobby(), users.sendToQuietUser(0)])
  await Promise.all([browsing.logInAndOut(), browsing.editPage(), browsing.toggleFlag()])
  for (let guess = 0; guess < 8; guess++) await browsing.guess(1)
  // Events keep their order, so each tab has handled all others when it acknowledges this one.
  for (const { socket } of users.tabs) socket.on('flush', (done) => done())
  await io.timeout(100_000).emitWithAck('flush')
  await users.finish(0)
  return counts
}

test('a correct service has no fault', async (t) => {
  const counts = await runRound(t)
  t.deepEqual(faultsOf(counts), [])
  t.deepEqual([counts.get('messages, busy room'), counts.get('messages, quiet rooms')], [2, 1])
})

for (const [defect, expected] of Object.entries(DEFECTS))
  test(`a service that ${defect} has ${expected[0]}`, async (t) => {
    t.deepEqual(faultsOf(await runRound(t, defect as Defect)), [expected])
  })

test('each request over the limit is slow', async (t) => {
  const counts = await runRound(t, undefined, { ...UNTIMED, slowMs: -1 })
  t.deepEqual(faultsOf(counts), [['slow requests', counts.get('requests')]])
})

test('a rejected socket is a lost login, and a quiet user gets a message while disconnected', async (t) => {
  const { io, url } = await startService(t)
  const counts = new Counts()
  const users = await Users.connect(new Api(url, counts, UNTIMED), 1)
  io.in('user-1').disconnectSockets()
  await until(() => counts.get('lost logins') === 1)
  await users.finish(0)
  t.is(counts.get('lost messages, quiet rooms'), 1)
})

test('a reconnect to a service that keeps no sessions is not recovered', async (t) => {
  const { io, url } = await startService(t)
  const counts = new Counts()
  const users = await Users.connect(new Api(url, counts, UNTIMED), 1)
  for (const socket of io.sockets.sockets.values()) socket.conn.close()
  await until(() => counts.get('reconnects') === 2)
  await users.finish(0)
  t.is(counts.get('reconnects without recovery'), 2)
})

test('presence is wrong once a change is overdue, and counts once until it is right again', (t) => {
  const counts = new Counts()
  const presence = new PresenceCheck(counts, TIMED)
  const tab = { name: 'tab', people: new Set(['gone']) }
  presence.set('new', true, 0)
  presence.set('gone', false, 0)
  const countAt = (now: number) => {
    presence.check(tab, now)
    return counts.get('wrong presence')
  }
  t.deepEqual([TIMED.joinMs - 1, TIMED.joinMs, TIMED.leaveMs - 1, TIMED.leaveMs].map(countAt), [0, 1, 1, 2])
})

test('a failed or slow request counts again if it began after a split was to be detected', (t) => {
  const counts = new Counts()
  counts.detectedAt = 15
  for (const fault of ['failed requests', 'slow requests', 'lost logins'] as const)
    for (const start of [14, 15]) counts.requestFault(fault, start, '')
  t.is(counts.get('failed or slow requests after detection'), 2)
})

test('jobs are cut, skipped or repeated', (t) => {
  const counts = new Counts()
  const runs = [2_000, 4_000, 4_000, 6_000].map((scheduledAt) => ({
    scheduledAt,
    isFinished: scheduledAt < 6_000,
  }))
  countJobs(counts, runs, 1, 10_000)
  t.is(counts.get('jobs'), 5)
  t.deepEqual(faultsOf(counts).flat(), ['cut jobs', 1, 'skipped jobs', 2, 'repeated jobs', 1])
})

test('warnings, errors and unstructured output count as warnings', (t) => {
  const counts = new Counts()
  for (const level of [20, 30, 40, 50]) countLogLine(counts, 'web-1', JSON.stringify({ level, msg: 'text' }))
  for (const line of ['Error: failed', '    at main (server.js:1:1)']) countLogLine(counts, 'web-1', line)
  t.deepEqual(faultsOf(counts), [['warnings', 3]])
})

test('every count has a defect or a test of its own', (t) => {
  const withDefect: Fault[] = Object.values(DEFECTS).map(([fault]) => fault)
  t.deepEqual(
    FAULTS.filter((fault) => !withDefect.includes(fault)),
    ['slow requests', 'reconnects without recovery', 'cut jobs', 'skipped jobs', 'repeated jobs', 'warnings'],
  )
})
