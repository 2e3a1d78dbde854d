import { GAUGES } from '../../addon/counters.ts'
import type { CacheMetrics } from '../../common/cache-metrics.ts'
import type { Metrics } from './metrics.ts'

/** One value of a metric, with its labels. */
export interface Sample {
  readonly labels: Readonly<Record<string, string>>
  readonly value: number
  /** The suffix that a histogram's series adds to the family name. */
  readonly suffix?: '_bucket' | '_sum' | '_count'
}

/** A Prometheus metric family: its name, help text and samples. */
export interface Family {
  readonly name: string
  readonly help: string
  readonly type: 'counter' | 'gauge' | 'histogram'
  /** How prom-client combines the values of several worker processes. Default: `sum`. */
  readonly aggregator?: Aggregator
  readonly samples: readonly Sample[]
}

/** The aggregation methods of prom-client. */
export type Aggregator = 'sum' | 'first' | 'min' | 'max' | 'average'

/**
 * The sections of {@link Metrics} that are exported as dedicated Prometheus metrics. The counters of all
 * other sections go into `hearsay_events_total`.
 */
const SECTIONS_WITH_OWN_METRICS: ReadonlySet<string> = new Set([
  'members',
  'traffic',
  'dropped',
  'store',
  'namespaces',
  'clock',
  'events',
  'js',
  'caches',
  'failures',
  'fallbacks',
  'malformed',
  'healthy',
  'problems',
  'leaders',
  'locks',
  'messagesSent',
  'messagesReceived',
])

/** Values of the Prometheus label `part`, for the sections of {@link Metrics} whose own names are vague. */
const PART_LABELS: Readonly<Record<string, string>> = { talk: 'messaging', messages: 'message_streams' }

const toSnakeCase = (name: string): string => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`)

function labelledSamples(label: string, values: Readonly<Record<string, number>> | undefined): Sample[] {
  return Object.entries(values ?? {}).map(([name, value]) => ({
    labels: { [label]: toSnakeCase(name) },
    value,
  }))
}

/** A metric's samples, or a plain number for a metric without labels. */
type SamplesOrNumber = Sample[] | number | undefined

const samplesOf = (values: SamplesOrNumber): Sample[] =>
  Array.isArray(values) ? values : [{ labels: {}, value: values ?? 0 }]

function sentAndReceivedSamples(channel: string, sent: number, received: number): Sample[] {
  return [
    { labels: { channel, direction: 'sent' }, value: sent },
    { labels: { channel, direction: 'received' }, value: received },
  ]
}

function messageKindSamples({ messagesSent = {}, messagesReceived = {} }: Metrics): Sample[] {
  return Object.entries({ sent: messagesSent, received: messagesReceived }).flatMap(([direction, counts]) =>
    Object.entries(counts).map(([kind, value]) => ({
      labels: { kind: toSnakeCase(kind), direction },
      value,
    })),
  )
}

function otherCounterSamples(metrics: Metrics): Sample[] {
  const samples: Sample[] = []
  for (const [part, values] of Object.entries(metrics) as [string, unknown][]) {
    if (SECTIONS_WITH_OWN_METRICS.has(part) || typeof values !== 'object' || values === null) continue
    for (const [name, value] of Object.entries(values as Record<string, unknown>)) {
      if (typeof value !== 'number' || GAUGES.has(`${part}.${name}`)) continue
      const labels = { part: PART_LABELS[part] ?? toSnakeCase(part), event: toSnakeCase(name) }
      samples.push({ labels, value })
    }
  }
  return samples
}

/**
 * Builds the samples of a cache metric: one for each cache and each field that `numbers` names. The keys of
 * `numbers` become the values of the Prometheus label `label`.
 */
function cacheSamples(
  { caches }: Metrics,
  numbers: Readonly<Record<string, keyof CacheMetrics>>,
  label?: string,
): Sample[] {
  return Object.entries(caches ?? {}).flatMap(([cache, metrics]) =>
    Object.entries(numbers).map(([value, name]) => ({
      labels: label === undefined ? { cache } : { cache, [label]: value },
      value: metrics[name],
    })),
  )
}

function namespaceSamples({ namespaces }: Metrics, field: 'keys' | 'tombstones' | 'bytes'): Sample[] {
  return Object.entries(namespaces ?? {}).map(([space, size]) => ({ labels: { space }, value: size[field] }))
}

/**
 * Converts a member's metrics to Prometheus families, following its conventions: base units, a `_total`
 * suffix for counters, and low label cardinality.
 */
export function families(metrics: Metrics, version: string): Family[] {
  const { members, traffic, detector, rumors, socket, messages, store, clock, events, js } = metrics
  const { hot = 0, backlogAgeMs = 0 } = rumors
  const { receiveBufferBytes = 0, sendBufferBytes = 0 } = socket
  // `aggregator` tells prom-client how to combine a gauge across worker processes. Each worker is a member,
  // so cluster-wide values such as the number of members must not be summed.
  const gauge = (name: string, aggregator: Aggregator, help: string, values: SamplesOrNumber): Family => {
    return { name: `hearsay_${name}`, help, type: 'gauge', aggregator, samples: samplesOf(values) }
  }
  const counter = (name: string, help: string, values: SamplesOrNumber): Family => {
    return { name: `hearsay_${name}_total`, help, type: 'counter', samples: samplesOf(values) }
  }
  return [
    gauge('info', 'first', 'Always 1; the label is the hearsay version.', [
      { labels: { version }, value: 1 },
    ]),
    gauge(
      'healthy',
      'min',
      '1 while this member is healthy, else 0. Warnings do not count.',
      metrics.healthy,
    ),
    gauge(
      'problems',
      'max',
      'Current health problems of this member, including warnings, by problem code.',
      Object.entries(metrics.problems ?? {}).map(([code, value]) => ({ labels: { code }, value })),
    ),
    gauge(
      'members',
      'max',
      'Members known to this member, including itself.',
      labelledSamples('liveness', members),
    ),
    counter('bytes', 'Bytes of datagrams and streams, messages included, without IP, UDP and TCP headers.', [
      ...sentAndReceivedSamples('datagram', socket.datagramBytesSent, socket.datagramBytesReceived),
      ...sentAndReceivedSamples('stream', socket.frameBytesSent, socket.frameBytesReceived),
    ]),
    counter('packets', 'Datagrams, and stream frames other than those of messages.', [
      ...sentAndReceivedSamples('datagram', socket.datagramsSent, socket.datagramsReceived),
      ...sentAndReceivedSamples('stream', traffic.framesSent, traffic.framesReceived),
    ]),
    counter('messages', 'Protocol messages; a datagram holds one or more.', messageKindSamples(metrics)),
    counter(
      'dropped',
      'Dropped packets and records, incoming and outgoing.',
      labelledSamples('cause', metrics.dropped),
    ),
    counter('suspicions', 'Members that became suspect in the view of this member.', detector.suspicions),
    counter('refutations', 'Suspects that proved to be alive.', detector.refutations),
    counter('deaths', 'Members that were declared dead in the view of this member.', detector.deaths),
    counter('revivals', 'Dead members that came back without a restart.', detector.revived),
    counter('joins', 'Members seen for the first time, or after a restart.', detector.joins),
    counter('leaves', 'Members that left gracefully.', detector.leaves),
    gauge('backlog_age_seconds', 'max', 'Age of the oldest unsent local write.', backlogAgeMs / 1_000),
    gauge(
      'queue_length',
      'sum',
      'Events queued for JavaScript, and updates that are being gossiped.',
      labelledSamples('queue', { events: events.waiting, rumors: hot }),
    ),
    gauge(
      'message_bytes_waiting',
      'sum',
      'Broadcast bytes queued for the slowest member.',
      messages?.bytesWaiting,
    ),
    counter('events_lost', 'Events dropped because JavaScript read them too slowly.', events.dropped),
    gauge('store_keys', 'max', 'Keys in the shared state.', store.keys),
    gauge('store_bytes', 'max', 'Bytes of keys and values in the shared state.', store.bytes),
    gauge('store_tombstones', 'max', 'Tombstones of deleted and expired keys.', store.tombstones),
    gauge('namespace_keys', 'max', 'Keys by namespace.', namespaceSamples(metrics, 'keys')),
    gauge(
      'namespace_bytes',
      'max',
      'Bytes of keys and values by namespace.',
      namespaceSamples(metrics, 'bytes'),
    ),
    gauge('namespace_tombstones', 'max', 'Tombstones by namespace.', namespaceSamples(metrics, 'tombstones')),
    gauge(
      'store_full',
      'max',
      '1 while a limit of the store is reached and new keys are rejected.',
      store.full,
    ),
    gauge(
      'state_behind_seconds',
      'max',
      'How long the state has differed from that of most peers without a complete repair.',
      (store.behindMs ?? 0) / 1_000,
    ),
    gauge('streams_open', 'sum', 'TCP streams open now.', socket.streamsOpen),
    gauge(
      'udp_buffer_bytes',
      'min',
      'UDP socket buffer sizes, as reported by the operating system.',
      labelledSamples('direction', { received: receiveBufferBytes, sent: sendBufferBytes }),
    ),
    gauge(
      'clock_offset_seconds',
      'average',
      'Local wall clock minus the median clock of the other members.',
      clock.offMs / 1_000,
    ),
    counter('js_blocked_seconds', 'Time spent in event loop stalls longer than 0.1 s.', js.blockedMs / 1_000),
    counter(
      'cache_gets',
      'Cache hits, served from local memory or by the owner of the key.',
      cacheSamples(metrics, { memory: 'memory', owner: 'owner' }, 'from'),
    ),
    counter('cache_loads', 'Cache loads in this process.', cacheSamples(metrics, { loads: 'loads' })),
    counter(
      'cache_load_errors',
      'Cache loads that failed or timed out.',
      cacheSamples(metrics, { errors: 'loadErrors' }),
    ),
    gauge(
      'cache_bytes',
      'sum',
      'Cache memory in this process, for owned values and for copies.',
      cacheSamples(metrics, { own: 'ownBytes', copies: 'copyBytes' }, 'part'),
    ),
    counter(
      'failures',
      'Errors thrown by a leader or responder, by task or topic.',
      Object.entries(metrics.failures ?? {}).flatMap(([kind, names]) =>
        // Always export a series at 0, so that alerts see the first increase.
        Object.entries({ '': 0, ...names }).map(([name, value]) => ({ labels: { kind, name }, value })),
      ),
    ),
    counter(
      'fallbacks',
      'Times that a feature gave up on another member and continued with a weaker result.',
      Object.entries(metrics.fallbacks ?? {}).map(([feature, value]) => ({ labels: { feature }, value })),
    ),
    counter(
      'malformed',
      'Payloads of other members that failed validation and were dropped, by the namespace of the integration.',
      Object.entries(metrics.malformed ?? {}).map(([space, value]) => ({ labels: { space }, value })),
    ),
    gauge(
      'leader',
      'sum',
      '1 while this member leads the task, 0 while it is a candidate.',
      Object.entries(metrics.leaders ?? {}).map(([task, value]) => ({ labels: { task }, value })),
    ),
    gauge(
      'locks_held',
      'sum',
      'Locks that this member holds, excluding those of leaders.',
      metrics.locks?.held,
    ),
    gauge('locks_waiting', 'sum', 'Calls of lock that are waiting for the lock.', metrics.locks?.waiting),
    counter(
      'locks_lost',
      'Locks that expired while this member held them, those of leaders included.',
      metrics.locks?.lost,
    ),
    counter(
      'events',
      'Every other counter of cluster.metrics(), by part and name.',
      otherCounterSamples(metrics),
    ),
  ]
}
