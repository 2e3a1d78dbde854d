import { distance, show } from '../../common/check.ts'
import { attempt, HearsayError } from '../../common/errors.ts'
import type { Liveness } from '../../common/member.ts'
import { version } from '../../common/version.ts'
import type { WaitOptions } from '../../common/wait.ts'
import { forceLeaveWarning } from '../../health/force-leave.ts'
import { internalsOf } from '../../internals.ts'
import type { SeedFailed } from '../../members/events.ts'
import type { Answer } from '../../messages/replies.ts'
import { isOperatorTopic } from '../../messages/topic.ts'
import { keys } from '../../options/check.ts'
import { PROMETHEUS_CONTENT_TYPE } from '../metrics/text.ts'
import type { OperatedCluster } from '../operated.ts'
import { listJobs } from '../operator/jobs.ts'
import { isKeyId, keyId } from '../operator/key-id.ts'
import { queryLocks } from '../operator/query.ts'
import { listRosters } from '../operator/rosters.ts'
import { changeKeys, listKeys } from '../operator/rotation.ts'
import { backup } from './backup.ts'
import { importKeys } from './batch.ts'
import type { RouteCall } from './call.ts'
import { rankedHealth } from './health.ts'
import { getJob } from './jobs.ts'
import { describeMembers } from './members.ts'
import { describeMemory } from './memory.ts'
import { sendPage } from './page.ts'
import { EventStream, HttpError, sendText } from './reply.ts'
import { restore } from './restore.ts'
import { changeRoster, getRingOwners, getRingShares, getRoster, RING_PARAMETERS } from './ring.ts'
import { listSlowCalls } from './slow-calls.ts'
import {
  deleteKey,
  getKey,
  listCounterSums,
  listExposedNames,
  listStateKeys,
  setDefault,
  setKey,
  watchKeys,
} from './state.ts'
import { followTopic, listBusiestTopics } from './topics.ts'
import {
  errorToJson,
  parseFlagParameter,
  parseIntegerParameter,
  parseTagParameters,
  parseTimeout,
  rejectUnknownNames,
  valueFromBody,
  valueToJson,
} from './values.ts'

interface Route {
  readonly method: 'GET' | 'PUT' | 'POST' | 'DELETE'
  /** The route's path. With a trailing slash, it matches all paths below it. */
  readonly at: string
  /** The allowed query parameters, or `any`. Default: none. */
  readonly query?: readonly string[] | 'any'
  /** The allowed fields of the body. Default: none. */
  readonly body?: readonly string[]
  /**
   * Set if the route can read or write every namespace, exposed or not, and therefore needs the option
   * `allowBackup`.
   */
  readonly isBackup?: true
  /**
   * Returns extra fields for the request's audit log line. Select them with care: the body has not been
   * validated yet, and may contain secrets.
   */
  logged?(call: RouteCall): object
  /** Returns the JSON response, or undefined if it has written the response itself. */
  answer(call: RouteCall): unknown
}

function requireStringField(body: Readonly<Record<string, unknown>>, name: string): string {
  const text = body[name]
  if (typeof text === 'string' && text !== '') return text
  throw new HttpError(400, `the body must have "${name}", a string`)
}

/**
 * The liveness probe. It ignores unreachable members, because a partition must not restart every process of
 * the cluster.
 */
function healthz({ cluster, response }: RouteCall): void {
  const { live } = cluster.health()
  sendText(response, live ? 200 : 503, live ? 'ok\n' : 'not working\n')
}

/**
 * The readiness probe: this member has joined, has received the state, and sees at least `members` members.
 */
function readyz({ cluster, response, query }: RouteCall): void {
  // Allow parameters that a platform adds, but reject a misspelt `members`, which would silently be ignored.
  const misspelt = [...query.keys()].filter((name) => distance(name, 'members') <= 2)
  rejectUnknownNames(misspelt, ['members'], 'parameter')
  const members = parseIntegerParameter(query, 'members', 1, 1, 65_535)
  const ready = cluster.health().ready && cluster.size >= members
  sendText(response, ready ? 200 : 503, ready ? 'ready\n' : 'not ready\n')
}

function streamEvents({ feed, response, query }: RouteCall): void {
  feed.admit()
  const options = { samples: parseFlagParameter(query, 'samples'), log: parseFlagParameter(query, 'log') }
  feed.add(new EventStream(response), options)
}

function getMemberInfo({ cluster }: RouteCall): object {
  const { name, liveness: _, ...self } = cluster.self
  return {
    name,
    ...self,
    version: version(),
    node: process.version,
    pid: process.pid,
    uptimeSeconds: Math.round(process.uptime()),
    root: cluster.root(),
    health: rankedHealth(cluster),
    metrics: cluster.metrics(),
  }
}

function members({ cluster, query }: RouteCall): object {
  const liveness = query.getAll('status') as Liveness[]
  const filter = liveness.length === 0 ? {} : { liveness: liveness.length === 1 ? liveness[0] : liveness }
  const wanted = Object.entries(parseTagParameters(query))
  const found = cluster
    .members(filter)
    .filter((member) => wanted.every(([name, value]) => member.tags[name] === value))
  return { members: describeMembers(cluster, found) }
}

/**
 * Responds once this member can acquire locks, which it tests by acquiring an internal lock.
 *
 * `hearsay lock` waits for this before it joins through this member. If this member had not found its cluster
 * yet, the two processes could form a cluster of their own, and grant a lock that is already held.
 */
async function waitUntilLocksReady({ cluster, query, rest }: RouteCall): Promise<object> {
  const held = await internalsOf(cluster).locks?.acquire('\0ready', rest, { timeoutMs: parseTimeout(query) })
  await held?.release()
  return { ready: true }
}

async function changeKeyring({ cluster, body }: RouteCall): Promise<object> {
  const change = requireStringField(body, 'change')
  if (change === 'install') {
    const [key] = keys([body.key], 'key')
    return await changeKeys(cluster, { change, key: key as Uint8Array })
  }
  if (change !== 'use' && change !== 'remove') {
    throw new HttpError(400, 'change must be "install", "use" or "remove"')
  }
  const { force = false } = body
  if (typeof force !== 'boolean') throw new HttpError(400, 'force must be true or false')
  return await changeKeys(cluster, { change, id: requireStringField(body, 'id'), force })
}

/**
 * Returns the audit log fields for a change of encryption keys. A malformed `id` is omitted, because it may
 * be a secret key that was pasted by mistake.
 */
function keyChangeLogFields({ body: { change, key, id, force } }: RouteCall): object {
  const [installed] = attempt(() => keys([key], 'key')) ?? []
  const named = change === 'install' ? installed && keyId(installed) : id
  return {
    ...(change === 'install' || change === 'use' || change === 'remove' ? { change } : {}),
    ...(isKeyId(named) ? { keyId: named } : {}),
    ...(force === true ? { force } : {}),
  }
}

/**
 * Rejects hearsay's internal operator topic, whose messages can change encryption keys. Sending them directly
 * would bypass the safety checks, audit log and `authorize` rules of `/v1/keys`.
 */
function rejectOperatorTopic(topic: string): void {
  if (isOperatorTopic(topic)) throw new HearsayError('ERR_HEARSAY_TOPIC', 'this topic is internal to hearsay')
}

async function broadcast({ cluster, body, query, rest }: RouteCall): Promise<object> {
  rejectOperatorTopic(rest)
  const timeoutMs = parseTimeout(query)
  const sent = cluster.broadcast(rest, valueFromBody(body))
  return { topic: rest, backlogged: sent.backlogged, reached: await sent.reached({ timeoutMs }) }
}

/** Sends a request to one member, and yields its answer or error in the format of `cluster.query`. */
async function* requestOneMember(
  cluster: OperatedCluster,
  from: string,
  topic: string,
  payload: unknown,
  options: WaitOptions,
): AsyncGenerator<Answer> {
  try {
    yield { from, value: await cluster.request(from, topic, payload, options) }
  } catch (error) {
    if (!(error instanceof HearsayError)) throw error
    yield { from, error }
  }
}

/** Queries members, and sends each answer as a server-sent event when it arrives. */
async function streamAnswers({ cluster, body, response, query, rest }: RouteCall): Promise<void> {
  rejectOperatorTopic(rest)
  const [timeoutMs, tags, payload] = [parseTimeout(query), parseTagParameters(query), valueFromBody(body)]
  const member = query.get('member')
  // Start the query before sending the response headers, so that an error still gets a proper HTTP status.
  const all = member === null ? cluster.query(rest, payload, { timeoutMs, filter: { tags } }) : undefined
  const stream = new EventStream(response)
  const { signal } = stream
  const answers = all ?? requestOneMember(cluster, member ?? '', rest, payload, { timeoutMs, signal })
  signal.addEventListener('abort', () => void answers.return?.(undefined))
  for await (const { from, value, error } of answers) {
    stream.send(
      'answer',
      error === undefined ? { from, ...valueToJson(value) } : { from, error: errorToJson(error) },
    )
  }
  stream.send('end', {})
  await stream.end()
}

async function join({ cluster, body: { seeds } }: RouteCall): Promise<object> {
  const failed = new Map<string, string>()
  const onSeedFailed = ({ seed, error }: SeedFailed): void => {
    if (Array.isArray(seeds) && seeds.some((given) => String(given).trim() === seed))
      failed.set(seed, error.message)
  }
  cluster.on('seedFailed', onSeedFailed)
  try {
    await cluster.join(seeds as string[])
    return { members: cluster.size, failed: [...failed].map(([seed, message]) => ({ seed, message })) }
  } finally {
    cluster.off('seedFailed', onSeedFailed)
  }
}

function previewForceLeave({ cluster, rest }: RouteCall): object {
  const warning = forceLeaveWarning(cluster, rest)
  return { name: rest, liveness: cluster.member(rest)?.liveness ?? null, warning }
}

async function forceLeave({ cluster, rest }: RouteCall): Promise<object> {
  const warning = forceLeaveWarning(cluster, rest)
  await cluster.forceLeave(rest)
  return { name: rest, liveness: cluster.member(rest)?.liveness ?? null, warning }
}

async function bootstrapLocks({ cluster, query }: RouteCall): Promise<object> {
  return { bootstrapped: await cluster.bootstrapLocks({ timeoutMs: parseTimeout(query) }) }
}

function recoverQuorum({ cluster, query, body, response }: RouteCall): Promise<object> {
  const timeoutMs = query.has('timeoutMs') ? parseTimeout(query) : undefined
  // A recovery must not begin after the operator has cancelled the command.
  const closed = new AbortController()
  response.once('close', () => closed.abort())
  return cluster.recoverQuorum({
    confirm: body.confirm as string | undefined,
    timeoutMs,
    signal: closed.signal,
  })
}

async function leave({ cluster, response }: RouteCall): Promise<void> {
  const { name } = cluster.self
  // Respond first, because leaving closes the HTTP server.
  response.writeHead(202, { 'content-type': 'application/json; charset=utf-8', connection: 'close' })
  // The member logs the loss for which `leave` rejects.
  response.end(`${JSON.stringify({ name, leaving: true })}\n`, () => void cluster.leave().catch(() => {}))
}

/** The body fields that carry a value. */
const VALUE_FIELDS = ['value', 'base64']

/** Shared settings of the routes that write many keys. */
const BATCH_ROUTE_SETTINGS = {
  body: ['entries', 'dryRun'],
  logged: ({ body: { entries, dryRun } }: RouteCall): object => ({
    entries: Array.isArray(entries) ? entries.length : 0,
    dryRun: dryRun === true,
  }),
}

/** The routes that also exist for each exposed namespace, with `/v1/namespaces/NAME` in place of `/v1`. */
export const stateRoutes: readonly Route[] = [
  {
    method: 'GET',
    at: '/v1/state',
    query: ['prefix', 'after', 'limit', 'countMax', 'values'],
    answer: listStateKeys,
  },
  { method: 'GET', at: '/v1/state/', answer: getKey },
  { method: 'PUT', at: '/v1/state/', body: [...VALUE_FIELDS, 'ttlMs', 'ephemeral'], answer: setKey },
  { method: 'DELETE', at: '/v1/state/', answer: deleteKey },
  { method: 'PUT', at: '/v1/default/', body: VALUE_FIELDS, answer: setDefault },
  { method: 'POST', at: '/v1/import', ...BATCH_ROUTE_SETTINGS, answer: importKeys },
  { method: 'GET', at: '/v1/watch', answer: watchKeys },
  { method: 'GET', at: '/v1/watch/', answer: watchKeys },
  { method: 'GET', at: '/v1/memory', query: ['prefix', 'limit'], answer: describeMemory },
  // Following is a POST because payloads need full access, and so that it is written to the audit log.
  { method: 'POST', at: '/v1/follow/', query: ['prefix'], answer: followTopic },
]

/** All routes. The longest matching path wins. */
export const routes: readonly Route[] = [
  {
    method: 'GET',
    at: '',
    query: 'any',
    answer: ({ request, response }) => sendPage(request.originalUrl ?? request.url ?? '/', response),
  },
  { method: 'GET', at: '/healthz', query: 'any', answer: healthz },
  { method: 'GET', at: '/readyz', query: 'any', answer: readyz },
  {
    method: 'GET',
    at: '/metrics',
    query: 'any',
    answer: ({ cluster, response }) =>
      sendText(response, 200, cluster.prometheus(), { 'content-type': PROMETHEUS_CONTENT_TYPE }),
  },
  { method: 'GET', at: '/v1/events', query: ['samples', 'log'], answer: streamEvents },
  { method: 'GET', at: '/v1/info', answer: getMemberInfo },
  { method: 'GET', at: '/v1/health', answer: ({ cluster }) => rankedHealth(cluster) },
  { method: 'GET', at: '/v1/members', query: ['status', 'tag'], answer: members },
  ...stateRoutes,
  { method: 'GET', at: '/v1/namespaces', answer: listExposedNames('namespaces') },
  { method: 'GET', at: '/v1/counters', answer: listExposedNames('counters') },
  { method: 'GET', at: '/v1/counters/', query: ['prefix'], answer: listCounterSums },
  // Backup is a POST so that it is written to the audit log, and so that neither the read-only token nor
  // another site's page can request it.
  { method: 'POST', at: '/v1/backup', isBackup: true, answer: backup },
  {
    method: 'POST',
    at: '/v1/restore',
    isBackup: true,
    ...BATCH_ROUTE_SETTINGS,
    body: [...BATCH_ROUTE_SETTINGS.body, 'replicate', 'flush'],
    answer: restore,
  },
  { method: 'GET', at: '/v1/ring', query: RING_PARAMETERS, answer: getRingShares },
  { method: 'GET', at: '/v1/ring/', query: ['owners', ...RING_PARAMETERS], answer: getRingOwners },
  { method: 'GET', at: '/v1/jobs', answer: ({ cluster }) => ({ jobs: listJobs(cluster) }) },
  { method: 'GET', at: '/v1/jobs/', query: ['namespace', 'timeoutMs'], answer: getJob },
  { method: 'GET', at: '/v1/rosters', answer: ({ cluster }) => ({ rosters: listRosters(cluster) }) },
  { method: 'GET', at: '/v1/rosters/', query: ['key', 'owners'], answer: getRoster },
  {
    method: 'POST',
    at: '/v1/rosters/',
    body: ['remove', 'forget'],
    logged: ({ body }) => ({ remove: show(body.remove), forget: show(body.forget) }),
    answer: changeRoster,
  },
  {
    method: 'GET',
    at: '/v1/locks',
    query: ['timeoutMs'],
    answer: async ({ cluster, query }) => ({
      ...(await queryLocks(cluster, parseTimeout(query))),
      voters: cluster.voters(),
    }),
  },
  {
    method: 'GET',
    at: '/v1/topics',
    query: ['durationMs', 'limit', 'sort', 'timeoutMs'],
    answer: listBusiestTopics,
  },
  { method: 'GET', at: '/v1/slow', query: ['limit', 'timeoutMs'], answer: listSlowCalls },
  { method: 'GET', at: '/v1/locks/ready/', query: ['timeoutMs'], answer: waitUntilLocksReady },
  { method: 'GET', at: '/v1/keys', answer: ({ cluster }) => listKeys(cluster) },
  {
    method: 'POST',
    at: '/v1/keys',
    body: ['change', 'key', 'id', 'force'],
    logged: keyChangeLogFields,
    answer: changeKeyring,
  },
  { method: 'POST', at: '/v1/broadcast/', query: ['timeoutMs'], body: VALUE_FIELDS, answer: broadcast },
  {
    method: 'POST',
    at: '/v1/query/',
    query: ['timeoutMs', 'tag', 'member'],
    body: VALUE_FIELDS,
    answer: streamAnswers,
  },
  { method: 'POST', at: '/v1/bootstrap-locks', query: ['timeoutMs'], answer: bootstrapLocks },
  { method: 'GET', at: '/v1/force-leave/', answer: previewForceLeave },
  { method: 'POST', at: '/v1/force-leave/', answer: forceLeave },
  {
    method: 'POST',
    at: '/v1/recover',
    query: ['timeoutMs'],
    body: ['confirm'],
    logged: ({ body }) => ({ confirm: show(body.confirm) }),
    answer: recoverQuorum,
  },
  {
    method: 'POST',
    at: '/v1/join',
    body: ['seeds'],
    logged: ({ body }) => ({ seeds: show(body.seeds) }),
    answer: join,
  },
  { method: 'POST', at: '/v1/leave', answer: leave },
]
