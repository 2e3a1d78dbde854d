// Checks Socket.IO and presence. Each client connects to the server in its own process, joins the one room, and
// is one user of the presence list.
//
// - `io connected`, `io closed` and `io got` have the client's socket ID as `key`.
// - `io emit` has the server's number `n`, and the target `room` or `all` as `tag`. `io got` has that number,
//   and the server as `from`.
// - `io fetch` and `online` list socket IDs as `items`. With the `tag` `watch`, `online` is what the changes of a
//   watcher add up to.
import { runningMs } from '../delays.ts'
import { type Call, callsOf, groupBy, NEVER, overlap, type Run, type Span, successesOf } from '../history.ts'
import type { Facts } from './facts.ts'
import type { Status, Verdict } from './verdict.ts'

const SOCKET_IO = 'Socket.IO'
const PRESENCE = 'Presence'
/** The default of `graceMs`. */
const GRACE_MS = 5_000
/** A starting server waits this long for the lists of the others, which include the users in their grace time. */
const SYNC_MS = 5_000
/** The default of `broadcastRetentionMs`. */
const RETENTION_MS = 60_000

interface Context extends Facts {
  verdict: Verdict
}

interface Client extends Span {
  id: string
  server: Run
}

function clientsOf({ history, timeline }: Facts): Client[] {
  const closed = new Map(callsOf(history, 'io closed').map(({ key, start }) => [key, start]))
  return callsOf(history, 'io connected').map((call) => {
    const [id, server] = [call.key as string, timeline.runOf(call)]
    return { id, server, start: call.end, end: Math.min(closed.get(id) ?? NEVER, server.stoppedAt) }
  })
}

const nameOf = ({ id, server }: Client): string => `the client ${id} of ${server.id}`

/** A client gets a broadcast at most once, and in its server's order. */
function checkOrder(
  client: Client,
  got: Call[],
  emits: Map<string, Call>,
  { timeline, verdict }: Context,
): void {
  const seen = new Set<string>()
  const highest = new Map<string | undefined, number>()
  for (const { from, n = 0, end } of got) {
    const fail = (text: string) =>
      verdict.fail(SOCKET_IO, end, `${nameOf(client)} got number ${n} from ${from}${text}`)
    const emit = emits.get(`${from} ${n}`)
    const before = highest.get(from) ?? -1
    // A message to the namespace can overtake one that is sent to a room just as the client joins it.
    const mayBeLate = emit?.tag === 'room' && emit.start < client.start + timeline.contactMs
    if (emit === undefined) fail(', which no server sent')
    else if (seen.has(`${from} ${n}`)) fail(' twice')
    else if (n < before && !mayBeLate) fail(` after ${before}`)
    seen.add(`${from} ${n}`)
    highest.set(from, Math.max(before, n))
  }
}

/** The status of the check that a client gets a broadcast. Outside the core, the broadcast must arrive late. */
function deliveryStatus(client: Client, emit: Call, lags: Call[], { timeline, core }: Facts): Status {
  const { contactMs, slow } = timeline
  const sender = timeline.runOf(emit)
  const pair = [sender, client.server]
  const span = { start: emit.start - contactMs, end: emit.start + contactMs }
  // `leave` waits for the delivery.
  if (sender.fate === 'left') span.end = Math.min(span.end, sender.stoppedAt - 1)
  const status = core.statusOf(span, pair)
  if (status === 'checked') return status
  // A server sends nothing to a server that it has not met yet.
  const haveMet = pair.every((run) => core.joinedAt(run) < span.start)
  const isDue =
    core.deadline(emit.start, contactMs, pair, slow) < Math.min(client.end, emit.start + RETENTION_MS) &&
    !lags.some(({ start }) => start > emit.start)
  return haveMet && isDue ? 'postponed' : status === 'starved' ? status : 'cancelled'
}

/** A connected client gets each broadcast. */
function checkDelivery(client: Client, got: Call[], emits: Call[], context: Context): void {
  const { history, timeline, verdict } = context
  const { contactMs } = timeline
  const received = new Set(got.map(({ from, n }) => `${from} ${n}`))
  const lags = callsOf(history, 'lagged').filter(({ run }) => run === client.server.id)
  const missed = emits.filter((emit) => {
    if (emit.result !== 'ok' || !overlap(emit, { start: client.start + contactMs, end: client.end }))
      return false
    if (runningMs(history.delays, { start: emit.start, end: client.end }) < contactMs) return false
    const status = deliveryStatus(client, emit, lags, context)
    verdict.admits(SOCKET_IO, status)
    return (status === 'checked' || status === 'postponed') && !received.has(`${emit.run} ${emit.n}`)
  })
  const [first] = missed
  if (first !== undefined)
    verdict.fail(
      SOCKET_IO,
      first.start,
      `${nameOf(client)} missed ${missed.length} broadcasts, first ${first.id}`,
    )
}

/**
 * Checks what a list says about the clients of one server. It has those that have been connected for a while.
 * It has none that left, and none at all once the reader has declared their server dead, after a grace time.
 */
function checkListed(list: Call, reader: Run, server: Run, clients: Client[], context: Context): void {
  const { history, timeline, core, verdict } = context
  const { contactMs } = timeline
  const { id, op, tag, items = [], start, end } = list
  const [guarantee, goneMs] = op === 'online' ? [PRESENCE, GRACE_MS + contactMs] : [SOCKET_IO, contactMs]
  const fail = (client: Client, verb: string, why = '') =>
    verdict.fail(guarantee, end, `the ${tag ?? op} ${id} ${verb} ${nameOf(client)}${why}`)
  const since = (at: number) => (at > start ? 0 : runningMs(history.delays, { start: at, end: start }))
  const statusOf = (other: Run, ms: number) => core.statusOf({ start: start - ms, end }, [reader, other])
  const listed = clients.filter((client) => items.includes(client.id))

  const isRunning = server.stoppedAt > end
  const absentAt = isRunning
    ? timeline.unlisted(reader, server).find((span) => span.start < start && end < span.end)?.start
    : timeline.exitNoticedAt(reader, server)
  const syncedAt = (reader.readyAt ?? reader.end) + SYNC_MS
  const isGone = absentAt !== undefined && since(Math.max(absentAt, syncedAt)) > goneMs
  if (isGone && statusOf(reader, goneMs) === 'checked')
    for (const client of listed)
      fail(client, 'has', ` ${Math.round(start - absentAt)} ms after that server was gone`)

  if (!isRunning || !verdict.admits(guarantee, list.quiet ? 'checked' : statusOf(server, contactMs))) return
  // The client's own note follows the server's by a moment, if the server closes the connection.
  for (const client of clients)
    if (!listed.includes(client) && client.end > end + 1_000 && since(client.start) > contactMs)
      fail(client, 'lacks')
  for (const client of listed)
    if (since(client.end) > goneMs && statusOf(server, goneMs) === 'checked')
      fail(client, 'has', ` ${Math.round(start - client.end)} ms after it left`)
}

export function checkChat(facts: Facts, verdict: Verdict): void {
  const { history, timeline } = facts
  const context = { ...facts, verdict }
  const clients = clientsOf(facts)
  const got = groupBy(callsOf(history, 'io got'), ({ key }) => key)
  const emits = new Map(callsOf(history, 'io emit').map((call) => [`${call.run} ${call.n}`, call]))
  for (const client of clients) {
    checkOrder(client, got.get(client.id) ?? [], emits, context)
    checkDelivery(client, got.get(client.id) ?? [], [...emits.values()], context)
  }
  const byServer = groupBy(clients, ({ server }) => server)
  for (const list of successesOf(history, 'io fetch', 'online')) {
    const { id, op, tag, items = [], end } = list
    if (new Set(items).size < items.length)
      verdict.fail(op === 'online' ? PRESENCE : SOCKET_IO, end, `the ${tag ?? op} ${id} lists a client twice`)
    const reader = timeline.runOf(list)
    for (const [server, own] of byServer)
      if (server.start < end) checkListed(list, reader, server, own, context)
  }
}
