// Checks Socket.IO and presence. Each client connects to the server in its own process, joins the one room, and
// is one user of the presence list.
//
// - `io connected`, `io closed` and `io got` have the client's socket ID as `key`.
// - `io emit` has the server's number `n`, and the target `room` or `all` as `tag`. `io got` has that number,
//   and the server as `from`.
// - `io fetch` and `online` list socket IDs as `items`. With the `tag` `watch`, `online` is what the changes of a
//   watcher add up to.
import { runningMs } from '../delays.js'
import { type Call, callsOf, groupBy, type History, overlap, type Run, type Span } from '../history.js'
import { type Assumptions, excuseFor } from './assumptions.js'
import type { Verdict } from './verdict.js'

const SOCKET_IO = 'Socket.IO'
const PRESENCE = 'Presence'
/** The default of `graceMs`. */
const GRACE_MS = 5_000

interface Client extends Span {
  id: string
  server: Run
}

function clientsOf(history: History): Client[] {
  const closed = new Map(callsOf(history, 'io closed').map(({ key, start }) => [key, start]))
  return callsOf(history, 'io connected').map(({ key = '', run, end }) => {
    const server = history.runs.find(({ id }) => id === run) as Run
    return {
      id: key,
      server,
      start: end,
      end: Math.min(closed.get(key) ?? server.stoppedAt, server.stoppedAt),
    }
  })
}

/** Why servers may not have heard from each other in this span. */
const whyApart = (span: Span, assumptions: Assumptions): string | undefined =>
  excuseFor([...assumptions.disconnected, ...assumptions.slow], span) ??
  (assumptions.during(span, ['block']).length > 0 ? 'a server was blocked' : undefined)

/** A client gets a broadcast at most once, and in its server's order. */
function checkOrder(
  client: Client,
  got: Call[],
  emits: Map<string, Call>,
  assumptions: Assumptions,
  verdict: Verdict,
): void {
  const seen = new Set<string>()
  const highest = new Map<string | undefined, number>()
  for (const { from, n = 0, end } of got) {
    const fail = (text: string) =>
      verdict.fail(
        SOCKET_IO,
        end,
        `the client ${client.id} of ${client.server.id} got number ${n} from ${from}${text}`,
      )
    const emit = emits.get(`${from} ${n}`)
    const before = highest.get(from) ?? -1
    // A message to the namespace can overtake one that is sent to a room just as the client joins it.
    const mayBeLate = emit?.tag === 'room' && emit.start < client.start + assumptions.contactMs
    if (emit === undefined) fail(', which no server sent')
    else if (seen.has(`${from} ${n}`)) fail(' twice')
    else if (n < before && !mayBeLate) fail(` after ${before}`)
    seen.add(`${from} ${n}`)
    highest.set(from, Math.max(before, n))
  }
}

/** A connected client gets each broadcast. After a partition or pause, those to the whole namespace arrive late. */
function checkDelivery(
  client: Client,
  got: Call[],
  emits: Call[],
  history: History,
  assumptions: Assumptions,
  verdict: Verdict,
): void {
  const { contactMs } = assumptions
  const received = new Set(got.map(({ from, n }) => `${from} ${n}`))
  const mayCatchUp =
    client.end === client.server.stoppedAt &&
    client.server.fate === 'finished' &&
    history.calls.some(({ quiet }) => quiet) &&
    !callsOf(history, 'lagged').some(({ run }) => run === client.server.id)
  const missed = emits.filter((emit) => {
    const span = { start: emit.start - contactMs, end: emit.start + contactMs }
    if (emit.result !== 'ok' || span.start < client.start) return false
    if (
      emit.start > client.end ||
      runningMs(history.delays, { start: emit.start, end: client.end }) < contactMs
    )
      return false
    const sender = history.runs.find(({ id }) => id === emit.run) as Run
    const met = assumptions.withEpisodes(span).start
    const arrivesLate =
      mayCatchUp &&
      emit.tag === 'all' &&
      sender.fate === 'finished' &&
      Math.max(sender.readyAt ?? met, client.start, history.calm.start) < met
    const excuse =
      sender.fate === 'killed' && sender.stoppedAt < span.end
        ? 'its server was killed'
        : arrivesLate
          ? undefined
          : whyApart(span, assumptions)
    return verdict.admits(SOCKET_IO, excuse) && !received.has(`${emit.run} ${emit.n}`)
  })
  const [first] = missed
  if (first !== undefined)
    verdict.fail(
      SOCKET_IO,
      first.start,
      `the client ${client.id} of ${client.server.id} missed ${missed.length} broadcasts, first ${first.id}`,
    )
}

/** A list has the clients that have been connected for a while, each once, and none that left `goneMs` ago. */
function checkList(
  list: Call,
  guarantee: string,
  goneMs: number,
  clients: Client[],
  history: History,
  assumptions: Assumptions,
  verdict: Verdict,
): void {
  const { id, op, tag, items = [], start, end } = list
  const fail = (text: string) => verdict.fail(guarantee, end, `the ${tag ?? op} ${id} ${text}`)
  if (new Set(items).size < items.length) fail('lists a client twice')
  const reader = history.runs.find(({ id }) => id === list.run) as Run
  const since = (at: number) => (at > start ? 0 : runningMs(history.delays, { start: at, end: start }))
  const recent = { start: start - assumptions.contactMs, end }
  const isNew = since(reader.readyAt ?? reader.end) < assumptions.contactMs
  const excuse = isNew
    ? 'the server had just started'
    : list.quiet
      ? undefined
      : whyApart(recent, assumptions)
  if (!verdict.admits(guarantee, excuse)) return
  for (const client of clients) {
    const isListed = items.includes(client.id)
    // The client's own note follows the server's by a moment, if the server closes the connection.
    if (!isListed && client.end > end + 1_000 && since(client.start) > assumptions.contactMs)
      fail(`lacks the client ${client.id} of ${client.server.id}`)
    if (!isListed || client.end > start) continue
    // When an episode is over, all servers have noticed the exits and changes in it.
    const absence = { start: client.end, end }
    const isDelayed = client.end === client.server.stoppedAt || whyApart(absence, assumptions) !== undefined
    const episode = history.episodes.find((span) =>
      overlap(span, { start: client.end, end: client.end + goneMs }),
    )
    if (since((isDelayed ? episode?.end : undefined) ?? client.end) > goneMs)
      fail(
        `has the client ${client.id} of ${client.server.id} ${Math.round(start - client.end)} ms after it left`,
      )
  }
}

export function checkChat(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const clients = clientsOf(history)
  const got = groupBy(callsOf(history, 'io got'), ({ key }) => key)
  const emits = new Map(callsOf(history, 'io emit').map((call) => [`${call.run} ${call.n}`, call]))
  for (const client of clients) {
    checkOrder(client, got.get(client.id) ?? [], emits, assumptions, verdict)
    checkDelivery(client, got.get(client.id) ?? [], [...emits.values()], history, assumptions, verdict)
  }
  for (const list of callsOf(history, 'io fetch', 'online').filter(({ result }) => result === 'ok')) {
    const [guarantee, graceMs] = list.op === 'online' ? [PRESENCE, GRACE_MS] : [SOCKET_IO, 0]
    checkList(list, guarantee, graceMs + assumptions.contactMs, clients, history, assumptions, verdict)
  }
}
