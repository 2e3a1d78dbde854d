import { readHealth } from '../addon/packed.js'
import type { Finding } from '../addon/reader.js'
import { show } from '../common/check.js'
import { attempt } from '../common/errors.js'
import { FALLBACK_EFFECTS } from '../common/fallbacks.js'
import { formatUtc, quoteForShell } from '../common/plain.js'
import { after, clearInterval, epochMs, performance, setInterval, type Timer } from '../common/timers.js'
import { fallbacksOf, internalsOf, responsivenessOf } from '../internals.js'
import type { NativeCluster } from '../native.js'
import type { Failures } from './failures.js'
import { quotaRemedy, storeFillingText } from './limits.js'
import { probeFindings, unprotectedHandlersOf } from './probes.js'
import type { UnprotectedHandlers } from './unprotected.js'

/** What is wrong with the seed function. */
export interface SeedTrouble {
  code: 'seeds-failing' | 'seeds-empty'
  /** Why the function failed; empty if it returned no seeds. */
  detail: string
  /** Whether this member knows no other member, and so depends on the function. */
  alone: boolean
}

/** Maximum failing leader tasks and responders that `health()` lists as problems. */
const REPORTED_CALLBACKS_MAX = 8
/** Another member's blocked event loop is reported once it has lasted this long, for at most this many members. */
const BLOCKED_MEMBER_MIN_MS = 2_000
const REPORTED_BLOCKED_MEMBERS_MAX = 8
/** How long lost messages are reported after the last loss. */
const LOST_MESSAGES_TTL_MS = 300_000

/**
 * How often the addon is polled for health problems. It normally reports them with an event, but cannot if
 * its own thread is stuck.
 */
const POLL_INTERVAL_MS = 10_000
/** Delay of the extra health check that follows a failure in user code or a pause of the process. */
const RECHECK_DELAY_MS = 1_000
/** If the timer of the periodic health check fires this late, the process is assumed to have been paused. */
const PAUSE_THRESHOLD_MS = 100

/** The stable code of a {@link Problem}. The manual lists their meanings (docs/production/health.md#problems). */
export type ProblemCode =
  | 'not-running'
  | 'stuck'
  | 'isolated'
  | 'seed-silent'
  | 'seed-unresolved'
  | 'seed-loops'
  | 'awaiting-members'
  | 'seeds-failing'
  | 'seeds-empty'
  | 'udp-closed'
  | 'tcp-closed'
  | 'tcp-unreachable'
  | 'member-unreachable'
  | 'idle-connections'
  | 'out-of-descriptors'
  | 'limit-reached'
  | 'key-differs'
  | 'key-missing-here'
  | 'key-missing-there'
  | 'label-differs'
  | 'clock-off'
  | 'clocks-differ'
  | 'member-dead'
  | 'member-blocked'
  | 'messages-lost'
  | 'work-failing'
  | 'degraded'
  | 'no-keys'
  | 'http-unprotected'
  | 'memory-low'
  | 'overload'
  | 'event-loop-blocked'
  | 'state-differs'
  | 'store-filling'
  | 'state-behind'
  | 'store-full'
  | 'writes-refused'
  | 'quota-reached'
  | 'limiter-full'
  | 'counters-stalled'
  | 'members-full'
  | 'no-lock-quorum'
  | 'quorum-at-risk'
  | 'deployment-size-exceeded'
  | 'high-latency'
  | 'detection-delayed'
  | 'state-incomplete'
  | 'locks-not-bootstrapped'
  | 'lock-groups-merged'
  | 'entries-discarded'
  | 'deletes-unverified'
  | 'updates-waiting'
  | 'updates-lost'
  | 'update-value-missing'
  | 'exit-refuted'
  | 'storage-failing'

/** A health problem of this member or its environment. */
export interface Problem {
  /** The kind of problem. Match on the code, because messages can change. */
  code: ProblemCode
  /**
   * `error` if the problem makes this member unhealthy. `warning` if it concerns another member or an unknown
   * sender.
   */
  severity: 'error' | 'warning'
  /** A description of the problem. */
  message: string
  /** The recommended action. */
  remedy: string
  /** The name of the other member involved, if any. */
  member?: string
  /** The address involved, if any: `ip:port`, or a seed as configured. */
  address?: string
  /** The measurements and details behind the problem. */
  evidence: Record<string, number | string>
}

/** The result of `cluster.health`. */
export interface Health {
  /** Whether this member has no problem of severity `error`. */
  healthy: boolean
  /** The messages of the problems that make this member unhealthy. */
  reasons: string[]
  /** For a liveness probe: `false` if only a restart helps. Unreachable members do not affect it. */
  live: boolean
  /**
   * For a readiness probe: whether this member should receive traffic (docs/production/health.md#readiness). A partition
   * does not affect it.
   */
  ready: boolean
  /** All current problems, including warnings. */
  problems: Problem[]
}

type ProblemText = readonly [message: string, remedy: string]

function formatDuration(ms: number | undefined): string {
  const secs = Math.round((ms ?? 0) / 1_000)
  if (secs < 120) return `${secs} s`
  return secs < 7_200 ? `${Math.round(secs / 60)} min` : `${Math.round(secs / 3_600)} h`
}

const formatMegabytes = (bytes: number | undefined): string => `${Math.round((bytes ?? 0) / 1e6)} MB`

const describeUsage = ({ detail, facts }: Finding): string =>
  `the namespace ${show(detail)} holds ${facts.entries} keys and ${facts.tombstones} deleted keys in ${facts.bytes} bytes`

/** Describes a clock offset, such as "3 s ahead of" or "3 s behind". */
function describeClockOffset(ms: number | undefined): string {
  return `${formatDuration(Math.abs(ms ?? 0))} ${(ms ?? 0) < 0 ? 'behind' : 'ahead of'}`
}

/**
 * The end of a message about an unusable seed, which lists the calls that wait for a seed. The addon sets
 * `waits` if this member is alone and is not one of its own seeds.
 */
const describeSeedWaits = (waits: number | undefined): string =>
  waits === undefined
    ? ''
    : '; until a seed answers, `ready()` and `claim` wait, and this member cannot acquire locks'

const clockOffText = (own: boolean, member: string, aheadMs: number | undefined): ProblemText => [
  own
    ? `the wall clock is ${describeClockOffset(aheadMs)} that of most members`
    : `the wall clock of ${member} is ${describeClockOffset(aheadMs)} that of most members`,
  'Synchronize the clock of that machine with NTP. Conflicting writes are resolved by timestamp.',
]

/**
 * Builds the message and remedy of each problem code. A finding has `own` set if the problem makes this
 * member unhealthy, for example because it concerns the member's only seed.
 */
const PROBLEM_TEXTS: Readonly<Record<ProblemCode, (found: Finding) => ProblemText>> = {
  'not-running': ({ detail }) => [`the member is ${detail}`, 'Start a new member.'],
  stuck: ({ facts }) => [
    `the native thread has made no progress for ${formatDuration(facts.lateMs)}`,
    'Restart the process. If the machine is not overloaded, please report a bug.',
  ],
  isolated: ({ facts }) => [
    `no other member has answered for ${formatDuration(facts.silentMs)}; ${facts.living} count as live, ${facts.dead} as dead`,
    facts.living === 0
      ? 'Restart the other members. If they are running, check the network of this machine and the firewall rules for UDP.'
      : 'Check the network of this machine and the firewall rules for UDP. If the other members are down, restart them.',
  ],
  'seed-silent': ({ address, detail, facts }) => [
    facts.answersTcpMs === undefined
      ? `the seed ${address} does not answer${detail === '' ? '' : ` (${detail})`}${describeSeedWaits(facts.waits)}`
      : `the seed ${address} has answered over TCP, but not yet over UDP${describeSeedWaits(facts.waits)}`,
    `Start the seed, correct \`seeds\`, or open its port for UDP and TCP.${
      facts.waits === undefined ? '' : ' To bootstrap a cluster, a member must be among its own `seeds`.'
    }`,
  ],
  'seed-unresolved': ({ address, detail, facts }) => [
    `the seed ${address} cannot be used: ${detail}${describeSeedWaits(facts.waits)}`,
    'Check DNS, or correct `seeds` or `bind`. In Kubernetes, set `publishNotReadyAddresses: true` on the headless service. hearsay retries the lookup.',
  ],
  'seed-loops': ({ address }) => [
    `this member is alone, and has reached only itself through the seed ${address}`,
    'If other members run behind that address, check its load balancer for UDP, and set `bootstrapExpect`. hearsay keeps trying the seed.',
  ],
  'awaiting-members': ({ facts }) => [
    `a new cluster needs ${facts.expected} members (\`bootstrapExpect\`), and has ${facts.members}; until then this member is not ready`,
    'Start the other members. If they are running, check `seeds` and the network. In Kubernetes, start pods in parallel, and set `publishNotReadyAddresses: true`. If old pods crash-loop, scale to zero and up again.',
  ],
  'seeds-failing': ({ detail }) => [
    `the seed function failed: ${detail}`,
    'Check the service that the function queries, and its return value. hearsay retries the call.',
  ],
  'seeds-empty': () => [
    'the seed function returned no address, and no other member is known',
    'If other members are running, correct the function. The first member of a cluster needs no other address.',
  ],
  'udp-closed': ({ own, address, member }) => [
    own
      ? `the seed ${address} answers over TCP, but not over UDP`
      : `${member} at ${address} reaches this member over TCP, but receives no UDP packets from it`,
    'Open the UDP port of both members in firewalls, security groups and published ports (`-p 7946:7946/udp`). If `advertise` is set, replies go only to that address, so check that other members can reach it.',
  ],
  'tcp-closed': ({ detail }) => [
    `${detail} cannot open a TCP connection to this member`,
    'Open the TCP port of this member. Data that does not fit in a UDP packet needs TCP.',
  ],
  'tcp-unreachable': ({ member, address }) => [
    `cannot open a TCP connection to ${member} at ${address}, although its UDP packets arrive`,
    'Open the TCP port of that member. Data that does not fit in a UDP packet needs TCP.',
  ],
  'member-unreachable': ({ member, address }) => [
    `${member} at ${address} answers other members, but not this one, so atomic updates, claims, locks and \`spread\` can time out`,
    'Check routes and firewall rules between the two hosts, in both directions, or stop one of the two members.',
  ],
  'idle-connections': ({ address, facts }) => [
    `${facts.connections} TCP connections were held open without authenticating, for example from ${address}`,
    'Stop the program at that address, or restrict the cluster port to members in the firewall. The oldest of these connections are closed to make room for members.',
  ],
  'out-of-descriptors': ({ facts }) => [
    `this process has run out of file descriptors${facts.max === undefined ? '' : ` (limit ${facts.max})`}, so new connections fail: broadcasts, large messages and large values can stall`,
    'Raise the limit (`ulimit -n`, or `LimitNOFILE` in systemd), or find what leaks files or sockets. hearsay reconnects by itself.',
  ],
  'limit-reached': ({ detail, facts }) => [
    `this member has reached its limit of ${facts.max} ${detail} within the last minute`,
    'Spread the load over more members or over time, and look for a slow member. If an option sets the limit, raise it. docs/protocol/limits.md says what happens at each limit.',
  ],
  'key-differs': ({ own, address, facts }) => [
    own
      ? `the seed ${address} does not accept this member: they have no encryption key in common, or different \`cluster\` labels, or it is a proxy with no member behind it`
      : `${facts.packets} packets from ${address} are encrypted with a key that is not in \`keys\``,
    'Give all members the same `keys` and the same `cluster`. During a key rotation, each member needs both the old and the new key.',
  ],
  'key-missing-here': ({ own, address, facts }) => [
    own
      ? `the seed ${address} does not accept this member, which has no \`keys\`, or it is a proxy with no member behind it`
      : `${facts.packets} packets from ${address} are encrypted, but this member has no \`keys\``,
    'Give this member the same `keys` as the other members.',
  ],
  'key-missing-there': ({ own, address, facts }) => [
    own
      ? `the seed ${address} has no \`keys\`, but this member does`
      : `${facts.packets} packets from ${address} are not encrypted, but this member has \`keys\``,
    'Give the process at that address the same `keys` as this member.',
  ],
  'label-differs': ({ own, address, facts }) => [
    own
      ? `the seed ${address} belongs to another cluster: its \`cluster\` label differs`
      : `${facts.packets} packets from ${address} belong to another cluster: their \`cluster\` label differs`,
    'Give members of one cluster the same `cluster`. If the clusters should be separate, correct their `seeds`.',
  ],
  'clock-off': ({ own, member, facts }) => {
    if (facts.refusedForMs === undefined) return clockOffText(own, member, facts.aheadMs)
    return [
      `other members reject the writes of this member until ${formatUtc(epochMs() + facts.refusedForMs)}, because its clock was ahead`,
      'Wait until then, and all its writes will replicate. Or restart this member without its `storage`, which loses the rejected writes.',
    ]
  },
  'clocks-differ': ({ member, facts }) => [
    `the wall clock is ${describeClockOffset(facts.aheadMs)} that of ${member}; there are too few members to tell which is right`,
    'Compare both with a reference clock, and synchronize the wrong one with NTP.',
  ],
  'member-dead': ({ member, address, facts }) => [
    `${member} at ${address} has been dead since ${formatUtc(epochMs() - (facts.deadMs ?? 0))}: its process exited or is unreachable`,
    `Check the log and the machine of ${member}, then restart it. If it will not come back: hearsay force-leave ${quoteForShell(member)}`,
  ],
  'member-blocked': ({ member, facts }) => [
    `the event loop of ${member} has been blocked for ${formatDuration(facts.blockedMs)}: it answers no requests, and keeps its locks for \`locks.blockedMaxMs\` (30 s by default)`,
    `Look for an endless loop or a long synchronous call in ${member}, or restart it. To see the locks that it holds: hearsay locks`,
  ],
  'messages-lost': ({ facts }) => [
    `this member has missed ${facts.messages === 1 ? '1 message' : `${facts.messages} messages`} of its subscriptions, most recently ${formatDuration(facts.agoMs)} ago`,
    'Reload whatever these messages keep up to date, for example on the event `lagged`. Look for a blocked event loop, a long partition, or a sender that ignores `backlogged`: hearsay topics',
  ],
  'work-failing': ({ detail, facts }) => [
    `${detail} (${facts.failures} times within five minutes)`,
    'Fix the cause of the error. The function keeps being called, but its work is not done while it fails.',
  ],
  degraded: ({ detail }) => [
    `other members repeatedly fail to answer in time: ${detail}`,
    'Look for a blocked event loop, CPU overload or packet loss. If you have set a `timeoutMs` for this feature, raise or remove it: the default adapts to the network.',
  ],
  'no-keys': ({ address }) => [
    `\`keys\` is undefined, and other machines can reach ${address}: any of them can join the cluster, and read and change its data`,
    'Set the variable or file that holds the keys, on all members. To run without encryption, omit the option `keys`, or set `HEARSAY_KEYS=none`.',
  ],
  'http-unprotected': ({ detail }) => [
    `${detail}: any local process can read and change the cluster, and so can remote callers behind a local proxy`,
    'Set `token` or `authorize`. A proxy cannot always be recognised.',
  ],
  'memory-low': ({ own, facts }) => [
    `this container has ${formatMegabytes(facts.leftBytes)} of its ${formatMegabytes(facts.limitBytes)} of memory left${own ? ', so new keys are rejected' : ''}; the state uses ${formatMegabytes(facts.storeBytes)}`,
    'Give the containers of all members more memory, or delete keys. A process that exceeds the memory limit of its container is OOM-killed.',
  ],
  'high-latency': ({ member, facts }) => [
    `a round trip to ${member} takes ${facts.roundTripMs} ms, and hearsay supports up to ${facts.supportedMs} ms; members beyond that: ${facts.members}`,
    "Check the network path and the CPU load of both members. Calls may time out and locks may expire early, but locks stay exclusive. If the distance is real, set `profile: 'wan'` on all members, or run one cluster per region.",
  ],
  'detection-delayed': ({ facts }) => [
    `this member is short of CPU, and detects a lost host about ${formatDuration(facts.delayMs)} later than usual`,
    'Add CPU, or check for throttling. Until then, `spread` and atomic updates can time out after a host is lost.',
  ],
  overload: ({ detail, facts }) =>
    detail === 'bandwidth'
      ? [
          `outgoing traffic exceeds the available bandwidth: ${facts.dropped} messages were dropped, and the oldest write has waited ${formatDuration(facts.backlogAgeMs)}`,
          'Send less, or raise `bandwidth.bytesPerSecondMax` on all members. Until then, replication lags and broadcasts can be lost.',
        ]
      : [
          `this member or its peers cannot keep up with the traffic: ${facts.dropped} messages were dropped, although the bandwidth limit was not reached`,
          'Check the members for CPU overload or throttling, and the network for congestion. Add CPU or write less. Until then, replication lags and broadcasts can be lost.',
        ],
  'no-lock-quorum': ({ detail }) => [
    `no lock can be granted without a quorum: ${detail}`,
    'Restore the network or the seeds first. If you have confirmed that the missing processes have stopped, run: hearsay recover',
  ],
  'quorum-at-risk': ({ detail, facts }) => [
    `locks and updates would stop if ${detail} were lost: it runs ${facts.votersThere} of ${facts.voters} voters`,
    'Run members on at least three hosts, and in three zones if they have a `zone` tag. hearsay then spreads the voters. `hearsay locks` lists them.',
  ],
  'deployment-size-exceeded': ({ detail, facts }) => [
    `${detail} exceeds \`deploymentSize\` (${facts.size}); with more members than that, a lock can have two holders after a reboot`,
    'Raise `deploymentSize` on all members, or remove it and set `storage`.',
  ],
  'state-incomplete': ({ member, address }) => [
    `this member has not received the whole state, and ${member} at ${address}, which may have more of it, is unreachable; \`ready()\`, locks and updates wait`,
    `Bring ${member} back. If it has exited, continue without the keys that only it had: hearsay force-leave ${quoteForShell(member)}`,
  ],
  'locks-not-bootstrapped': () => [
    "no lock can be granted: `locks.bootstrap` is 'manual', and this member knows no voters that are running",
    'If other members grant locks, repair the network between them and this member. Otherwise run once: hearsay bootstrap-locks',
  ],
  'lock-groups-merged': ({ facts }) => [
    `two groups of voters granted locks independently until ${formatUtc(epochMs() - (facts.agoMs ?? 0))}, so a lock may have had two holders, and confirmed updates may be lost`,
    "Check the data that locks and `update` protect. To rule out a split brain, set `locks.bootstrap: 'manual'`.",
  ],
  'entries-discarded': describeDiscards,
  'deletes-unverified': ({ facts }) => [
    `deleted keys may have returned in a merge: this member cannot check ${facts.values} of the old values that it accepted`,
    'Check the keys that were deleted while the members were apart, and delete them again.',
  ],
  'updates-waiting': ({ member, facts }) => [
    `updates have waited ${formatDuration(facts.waitedMs)} for ${member}, whose storage may have newer values`,
    `Start ${member} with its storage directory. If that is lost, its last updates are too: hearsay force-leave ${quoteForShell(member)}`,
  ],
  'updates-lost': ({ facts }) => [
    `this member may have missed writes and updates before ${formatUtc(epochMs() - (facts.agoMs ?? 0))}: the voters exited while it was paused or unreachable, and it cannot tell whether they wrote anything in that time`,
    'Check the data that locks and `update` protect. With `storage` on all members, updates wait for the exited voters instead, once the cluster has run an update.',
  ],
  'update-value-missing': ({ facts }) => [
    `updates of ${facts.keys === 1 ? '1 key' : `${facts.keys} keys`} time out, because a member had no room for the newest value and no live member has it`,
    'The errors of `update` name the keys. Restart a member that has the values in its storage, or replace each value with `set`.',
  ],
  'exit-refuted': ({ member, address }) => [
    `${member} at ${address} counted as exited but is running, so a lock may have had two holders`,
    'Call `forceLeave` only for processes that have exited, and check `locks.presumeDeadAfterMs`. Behind a service mesh, set `failureDetector.lines: false`.',
  ],
  'state-behind': ({ facts }) => [
    `this member has not caught up with the state of its peers for ${formatDuration(facts.behindMs)}, so it may return old or deleted values`,
    'Fix other reported problems first. Otherwise give this member more CPU, raise `bandwidth.bytesPerSecondMax` on all members, or write less. A large repair clears this warning when it finishes.',
  ],
  'state-differs': ({ own, member, detail, facts }) => [
    own
      ? `the state of this member has differed from that of ${detail} for ${formatDuration(facts.lastingMs)}, and anti-entropy has not repaired it: keys may be permanently missing`
      : `the state of ${member} has differed from that of this member for ${formatDuration(facts.lastingMs)}, and anti-entropy has not repaired it: keys may be permanently missing`,
    'Use `hearsay kv list` to find the member that is missing keys, and check whether its `limits` are lower. Move its `storage` directory away, if it has one, and restart it to fetch the whole state. Please report a bug.',
  ],
  'event-loop-blocked': ({ facts }) => [
    `an atomic update has waited for ${formatDuration(facts.waitedMs)}, while the event loop of this member was blocked for ${formatDuration(facts.blockedMs)}`,
    'Give this process more CPU, check for throttling, or move long computations to a worker thread.',
  ],
  'limiter-full': ({ detail, facts }) => [
    `the rate limiters of ${show(detail)} have more keys than \`keysMax\` (${facts.keysMax}): ${facts.evicted} open windows were evicted, ${facts.blocks} of them over their limit`,
    'Raise `keysMax` on all members, or limit by a key that clients cannot choose. The count of an evicted key starts again at 0.',
  ],
  'counters-stalled': ({ detail, facts }) => [
    `${facts.unwritten === 0 ? 'old entries cannot be compacted' : `additions to ${facts.unwritten} keys are only in memory`} in the counters ${detail}`,
    'Remove the cause that the message names. hearsay retries by itself; a crash before then loses the additions that are only in memory.',
  ],
  'quota-reached': (found) => [
    `a quota rejects writes: ${describeUsage(found)}`,
    `${quotaRemedy(found)} Other namespaces and the state of the application are not affected.`,
  ],
  'store-filling': storeFillingText,
  'store-full': (found) => [
    (found.facts.refused === 0
      ? 'the store is full: new keys are rejected'
      : 'the store is full: this member is missing keys from other members or from its disk, and new keys are rejected') +
      (found.detail === '' ? '' : `; ${describeUsage(found)}`),
    'Raise `limits.entriesMax` or `limits.storeBytesMax` on all members, to the same value. Deleting keys frees bytes immediately, but their tombstones count as entries for a day. With `memory-low`, raise the memory limit instead.',
  ],
  'writes-refused': ({ member }) => [
    `${member} has no room for keys that this member writes, so it lacks them and \`spread\` times out`,
    'Give that member more memory or the same `limits` as the others, or delete keys. It catches up once it has room.',
  ],
  'members-full': ({ own, address, member }) => [
    own
      ? `the cluster of the seed ${address} is full: it has reached \`limits.membersMax\``
      : `${member} at ${address} could not join, because the cluster has reached \`limits.membersMax\``,
    'Raise `limits.membersMax` on all members, to the same value, or stop some members.',
  ],
  'storage-failing': ({ detail }) => [
    detail,
    'Check the disk, and delete keys if it is full. The member continues in memory, and saves everything when the disk recovers. If its directory was removed, restart the member.',
  ],
}

/** Counts problems by code. Every code is present, so that a resolved problem's metric returns to 0. */
export function countByCode(problems: readonly Problem[]): Record<ProblemCode, number> {
  const zeros = Object.keys(PROBLEM_TEXTS).map((code) => [code, 0])
  const counts = Object.fromEntries(zeros) as Record<ProblemCode, number>
  for (const { code } of problems) counts[code]++
  return counts
}

function describeDiscards({ detail, facts }: Finding): [message: string, remedy: string] {
  const entries = (count = 0, why = ''): string[] =>
    count === 0 ? [] : [`${count === 1 ? '1 entry' : `${count} entries`} ${why}`]
  const causes = [
    ...entries(facts.afterAbsence, 'that may have been deleted during its long absence'),
    ...entries(
      facts.youngUpdates,
      'that `update` wrote before this member met an older cluster with the same keys',
    ),
  ]
  const message = `this member has discarded ${causes.join(', and ')}`
  const check = 'Check whether the cluster lacks values that you need.'
  if (detail === '') return [message, `${check} With \`storage\`, a member saves discarded values to a file.`]
  if (facts.saveFailed) return [message, `${check} They could not be saved: ${detail}`]
  const restore = `hearsay restore ${quoteForShell(detail)} --prefix KEY --overwrite`
  return [message, `${check} To get one back: ${restore}`]
}

/** Converts the raw result of a health check to a public `Problem`, by adding its message and remedy. */
function toProblem(found: Finding): Problem {
  const code = found.code as ProblemCode
  const [message, remedy] = PROBLEM_TEXTS[code](found)
  const { member, address, detail, facts } = found
  return {
    code,
    severity: found.own ? 'error' : 'warning',
    message,
    remedy,
    ...(member === '' ? {} : { member }),
    ...(address === '' ? {} : { address }),
    evidence: detail === '' ? facts : { ...facts, detail },
  }
}

/**
 * Default fields for a problem that is detected in TypeScript. With `own: false`, its severity is `warning`.
 */
const WARNING_DEFAULTS = { own: false, member: '', address: '', detail: '', facts: {} } as const

/** Builds a problem of severity `error` that was detected in TypeScript, not by the addon. */
const errorProblem = (code: ProblemCode, detail: string): Problem =>
  toProblem({ ...WARNING_DEFAULTS, code, own: true, detail })

/** The health of a member that is leaving or has stopped. */
function notRunningHealth(phase: string): Health {
  const problems = [errorProblem('not-running', phase)]
  const reasons = problems.map(({ message }) => message)
  return { healthy: false, reasons, live: phase === 'leaving', ready: false, problems }
}

/** Identifies a problem regardless of its measurements, so that an ongoing one is reported only once. */
const problemKey = ({ code, severity, member, evidence }: Problem): string =>
  [
    code,
    severity,
    member,
    code === 'degraded' ? evidence.feature : '',
    code === 'work-failing' ? `${evidence.kind} ${evidence.name}` : '',
    ['quota-reached', 'limit-reached', 'limiter-full', 'counters-stalled'].includes(code)
      ? evidence.detail
      : '',
  ].join(' ')

/** What {@link HealthWatch} needs of its cluster. */
export interface HealthHost {
  /** The addon's handle; undefined unless the member is running. */
  native(): NativeCluster | undefined
  /** The member's phase, such as `leaving` or `stopped`. */
  phase(): string
  /** Why writes to disk currently fail; empty if they succeed. */
  storageFailure(): string
  seedTrouble(): SeedTrouble | undefined
  /**
   * Returns this member's address if it is unintentionally unprotected: other machines can reach it, and the
   * option `keys` was passed as undefined. Otherwise returns undefined.
   */
  openAddress(): string | undefined
  /** Emits the event `toProblem`. */
  began(problem: Problem): void
  /** Emits the event `problemEnded`. */
  ended(problem: Problem): void
}

/** Evaluates a member's health, and emits one event when a problem begins and one when it is resolved. */
export class HealthWatch {
  readonly #host: HealthHost
  readonly #failures: Failures
  readonly #cluster: object
  readonly #unprotected: UnprotectedHandlers
  readonly #timer: NodeJS.Timeout
  #recheckTimer: Timer | undefined
  #reportedProblems = new Map<string, Problem>()
  #lostMessages = { count: 0, at: Number.NEGATIVE_INFINITY }

  constructor(cluster: object, failures: Failures, host: HealthHost) {
    this.#host = host
    this.#failures = failures
    this.#cluster = cluster
    this.#unprotected = unprotectedHandlersOf(cluster)
    this.#unprotected.onChange = () => this.update()
    // The check is deferred, so that listeners do not run inside the call that reached the limit.
    internalsOf(cluster).reachedLimits.onReached = () => this.checkSoon()
    let due = performance.now() + POLL_INTERVAL_MS
    this.#timer = setInterval(() => {
      const late = performance.now() - due
      due = performance.now() + POLL_INTERVAL_MS
      // After a pause, such as a suspend or Ctrl-Z, give the native thread time to catch up. It would
      // otherwise appear stuck and isolated.
      if (late > PAUSE_THRESHOLD_MS) this.checkSoon()
      else this.update()
    }, POLL_INTERVAL_MS).unref()
  }

  now(): Health {
    const native = this.#host.native()
    if (native === undefined) return notRunningHealth(this.#host.phase())
    // Reading the health throws if the native thread has exited but its `stopped` event has not arrived yet.
    return attempt(() => this.#evaluateHealth(native)) ?? notRunningHealth('stopped')
  }

  /**
   * Collects the current problems from the addon and from TypeScript. Throws if the native thread has exited.
   */
  #evaluateHealth(native: NativeCluster): Health {
    const { live, joined, findings } = readHealth(native.health())
    const problems = [...findings, ...probeFindings(this.#cluster), ...this.#deliveryFindings()].map(
      toProblem,
    )
    for (const { name, max } of internalsOf(this.#cluster).reachedLimits.recent()) {
      const code = 'limit-reached'
      // The addon enforces some of these limits too.
      if (findings.some((found) => found.code === code && found.detail === name)) continue
      problems.push(toProblem({ ...WARNING_DEFAULTS, code, detail: name, facts: { max } }))
    }
    const failure = this.#host.storageFailure()
    if (failure !== '') problems.push(errorProblem('storage-failing', failure))
    const seedTrouble = this.#host.seedTrouble()
    if (seedTrouble !== undefined) {
      const { code, detail, alone } = seedTrouble
      const isOwn = alone && code === 'seeds-failing'
      problems.push(toProblem({ ...WARNING_DEFAULTS, code, own: isOwn, detail }))
    }
    const openAddress = this.#host.openAddress()
    if (openAddress !== undefined) {
      problems.push(toProblem({ ...WARNING_DEFAULTS, code: 'no-keys', address: openAddress }))
    }
    const unprotected = this.#unprotected.describe()
    if (unprotected !== undefined)
      problems.push(toProblem({ ...WARNING_DEFAULTS, code: 'http-unprotected', detail: unprotected }))
    for (const { kind, name, recentCount, lastAt, lastError } of this.#failures
      .recent()
      .slice(0, REPORTED_CALLBACKS_MAX)) {
      const detail = `the ${kind} of '${name}' fails repeatedly: ${lastError}`
      const found = { ...WARNING_DEFAULTS, code: 'work-failing', detail, facts: { failures: recentCount } }
      const evidence = { kind, name, failures: recentCount, lastAt, lastError }
      problems.push({ ...toProblem(found), evidence })
    }
    for (const { feature, count, member } of fallbacksOf(this.#cluster).persistent()) {
      const detail = FALLBACK_EFFECTS[feature] + (member === undefined ? '' : ` (last waited for ${member})`)
      const evidence = { feature, fallbacks: count, ...(member === undefined ? {} : { lastMember: member }) }
      problems.push({ ...toProblem({ ...WARNING_DEFAULTS, code: 'degraded', detail }), evidence })
    }
    const reasons = problems.filter(({ severity }) => severity === 'error').map(({ message }) => message)
    return { healthy: reasons.length === 0, reasons, live, ready: live && joined, problems }
  }

  /** Finds the members with a blocked event loop, and recently lost messages. */
  #deliveryFindings(): Finding[] {
    const found = [...responsivenessOf(this.#cluster).reports()]
      .filter(([, { forMs }]) => forMs >= BLOCKED_MEMBER_MIN_MS)
      .slice(0, REPORTED_BLOCKED_MEMBERS_MAX)
      .map(([member, { forMs }]): Finding => {
        return { ...WARNING_DEFAULTS, code: 'member-blocked', member, facts: { blockedMs: forMs } }
      })
    const { count, at } = this.#lostMessages
    const agoMs = Math.round(performance.now() - at)
    if (agoMs < LOST_MESSAGES_TTL_MS)
      found.push({ ...WARNING_DEFAULTS, code: 'messages-lost', facts: { messages: count, agoMs } })
    return found
  }

  /** Reports broadcasts and direct messages that this member's subscribers will never get. */
  recordLostMessages(count: number): void {
    const [before, at] = [this.#lostMessages, performance.now()]
    this.#lostMessages = { count: count + (at - before.at < LOST_MESSAGES_TTL_MS ? before.count : 0), at }
    this.checkSoon()
  }

  /** Schedules a health check, for changes that the addon does not report, such as a failed callback. */
  checkSoon(): void {
    this.#recheckTimer ??= after(RECHECK_DELAY_MS, () => {
      this.#recheckTimer = undefined
      this.update()
    }).unref()
  }

  /** Stops the periodic checks. */
  end(): void {
    clearInterval(this.#timer)
    this.#recheckTimer?.cancel()
  }

  /** Emits the problems that have begun or been resolved since the last call. */
  update(): void {
    const native = this.#host.native()
    if (native === undefined) return
    const health = attempt(() => this.#evaluateHealth(native))
    // The member is stopping.
    if (health === undefined) return
    const before = this.#reportedProblems
    this.#reportedProblems = new Map()
    const begun: Problem[] = []
    for (const problem of health.problems) {
      // Do not report a silent seed while the addon is still diagnosing it, since a more specific problem may
      // follow.
      if (problem.code === 'seed-silent' && problem.evidence.detail === undefined) continue
      const key = problemKey(problem)
      if (!before.delete(key) && !this.#reportedProblems.has(key)) begun.push(problem)
      this.#reportedProblems.set(key, problem)
    }
    // Emit the resolved problems before the new ones. When a warning turns into an error with the same code,
    // a listener that tracks problems by code would otherwise drop the error.
    for (const problem of before.values()) this.#host.ended(problem)
    for (const problem of begun) this.#host.began(problem)
  }
}
