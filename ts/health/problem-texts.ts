import type { Finding } from '../addon/reader.ts'
import { show } from '../common/check.ts'
import { formatUtc, quoteForShell } from '../common/plain.ts'
import { withReason } from '../common/reasons.ts'
import { epochMs } from '../common/timers.ts'
import { duration } from '../common/units.ts'
import { forceLeaveAdvice, forceLeaveCommand } from './force-leave.ts'
import type { Problem, ProblemCode } from './health.ts'
import { quotaRemedy, storeFillingText } from './limits.ts'

type ProblemText = readonly [message: string, remedy: string]

const ORIGINAL_DIRECTORY = 'its original storage directory: a copy or a restored backup does not count'

const formatDuration = (ms: number | undefined): string => duration(ms ?? 0)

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
    'Check the network of this machine and the firewall rules for UDP. If the other members are down, restart them.',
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
    'Spread the load over more members or over time, and look for a slow member. If an option sets the limit, raise it. docs/protocol/limits.md in the hearsay package says what happens at each limit.',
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
  'member-dead': describeDeath,
  'member-blocked': ({ member, facts }) => [
    `the event loop of ${member} has been blocked for ${formatDuration(facts.blockedMs)}: it answers no requests, and keeps its locks for \`locks.blockedMaxMs\` (30 s by default)`,
    `Look for an endless loop or a long synchronous call in ${member}, or restart it. To see the locks that it holds: hearsay locks`,
  ],
  'messages-lost': ({ facts }) => [
    `this member has missed ${facts.messages === 1 ? '1 message' : `${facts.messages} messages`} of its subscriptions, most recently ${formatDuration(facts.agoMs)} ago`,
    'Reload whatever these messages keep up to date, for example on the event `lagged`. Look for a blocked event loop, a long partition, or a sender that ignores `backlogged`: hearsay topics',
  ],
  'roster-member-missing': ({ detail, command }) => [
    detail,
    `Restart each missing member under its name. With an empty directory, it copies its data again.${command ? ` To remove a member that will not come back: ${command}` : ''}`,
  ],
  'roster-copy-lost': ({ detail, command }) => [
    `${detail}, and the change that copies it from the other owners is not complete`,
    `Replace no other disk until this problem is resolved. A member that has lost its data is not ready until then.${command ? ` To see which members the change waits for: ${command}` : ''}`,
  ],
  'work-failing': ({ detail, facts }) => [
    `${detail} (${facts.failures} times within five minutes)`,
    'Fix the cause of the error. The function keeps being called, but its work is not done while it fails.',
  ],
  'work-stuck': ({ detail }) => [
    detail,
    'Pass the signal to the calls in the function, and set timeouts on them. The handover or roster change waits until the function returns. If it is hung, restart this process.',
  ],
  degraded: ({ detail }) => [
    `other members repeatedly fail to answer in time: ${detail}`,
    'Look for a blocked event loop, CPU overload or packet loss. If you have set a `timeoutMs` for this feature, raise or remove it: the default adapts to the network.',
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
  'no-lock-quorum': (found) => [
    `no lock can be granted without a quorum: ${found.detail}`,
    missingVoterRemedy(found),
  ],
  'lock-writes-missing': ({ member, facts }) => [
    `lock calls have waited ${formatDuration(facts.waitedMs)} for writes that ${member} made under those locks`,
    `Check TCP and the bandwidth between ${member} and this member. If several members report ${member}, repair it or stop it. Stopping it frees the locks, but loses the writes that it has not sent.`,
  ],
  'voters-without-storage': ({ detail }) => [
    `this member has \`storage\`, but some voters have none, so locks can need an operator after a crash of all members: ${detail}`,
    'Set `storage` on these members too, or keep them from voting with `locks: { voter: false }`.',
  ],
  'only-seed': () => [
    'this member is its only seed, so if it restarts while it cannot reach the others, a lock can have two holders',
    'Set `storage` on all members, or list all servers in `seeds`.',
  ],
  'quorum-at-risk': ({ detail, facts }) => [
    `locks and updates would stop if ${detail} were lost: it runs ${facts.votersThere} of ${facts.voters} voters`,
    'Run members on at least three hosts, and in three zones if they have a `zone` tag. hearsay then spreads the voters. `hearsay locks` lists them.',
  ],
  'profiles-differ': ({ member, detail, facts }) => {
    const peers = facts.peers === 1 ? member : `${facts.peers} members, such as ${member}`
    const [wan, others] = detail === 'wan' ? ['this member', peers] : [peers, 'this member']
    return [
      `the profile 'wan' is set on ${wan}, but not on ${others}; locks can expire early and fail over slowly`,
      'Finish the rollout, or set the same `profile` on all members.',
    ]
  },
  'deployment-size-exceeded': ({ detail, facts }) => [
    `${detail} exceeds \`deploymentSize\` (${facts.size}); with more members than that, a lock can have two holders after a reboot`,
    'Raise `deploymentSize` on all members, or remove it and set `storage`.',
  ],
  'state-incomplete': ({ member, address }) => [
    `this member has not received the whole state, and ${member} at ${address}, which may have more of it, is unreachable; \`ready()\`, locks and updates wait`,
    `Bring ${member} back, or continue without the keys that only it had. ${forceLeaveAdvice(member)}`,
  ],
  'locks-not-bootstrapped': () => [
    "no lock can be granted: `locks.bootstrap` is 'manual' in this cluster, and this member knows no voters that are running",
    'If other members grant locks, repair the network between them and this member. Otherwise run once: hearsay bootstrap-locks',
  ],
  'lock-groups-merged': ({ facts }) => [
    `two groups of voters granted locks independently until ${formatUtc(epochMs() - (facts.agoMs ?? 0))}, so a lock may have had two holders, and confirmed updates may be lost`,
    'Check the data that locks and `update` protect. To rule out a split brain, set `storage` on all voters.',
  ],
  'entries-discarded': describeDiscards,
  'deletes-unverified': ({ detail, facts }) => [
    `deleted keys may have returned in a merge: this member cannot check ${facts.values} of the old values that it accepted, including ${detail}`,
    'Check the keys that were deleted while the members were apart, and delete them again.',
  ],
  'updates-waiting': ({ member, facts }) =>
    !member
      ? [
          'updates wait until a voter has caught up after an outage',
          'Check health() on the voters. They may be full, or wait for a missing member.',
        ]
      : [
          `updates have waited ${formatDuration(facts.waitedMs)} for ${member}, which may have newer values`,
          `Reconnect ${member}, or start it with its storage directory. If it is lost, its last updates are too. ${forceLeaveAdvice(member)}`,
        ],
  'updates-lost': ({ facts }) => [
    `this member may have missed writes and updates before ${formatUtc(epochMs() - (facts.agoMs ?? 0))}: the voters exited while it or the member that it copied was paused or unreachable, and it cannot tell whether they wrote anything in that time`,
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
  'jobs-stopped': ({ detail }) => [
    `this member runs no cron jobs and wins no claims, because it gets no lock: ${detail}`,
    'Bring the missing members back, or correct `seeds`. Without the command line, call `cluster.recoverQuorum()` and confirm its plan; `cluster.forceLeave()` and `cluster.bootstrapLocks()` replace the other commands. To run jobs without a quorum, possibly twice, pass `minMembers: 1` to `runCoordinator` or `claim`.',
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

/** `vanished` counts the members that died at about that time without a known exit. It is unset after a known exit. */
function describeDeath({ member, address, facts }: Finding): ProblemText {
  const dead = `${member} at ${address} has been dead since ${formatUtc(epochMs() - (facts.deadMs ?? 0))}`
  const restart = `Check the log and the machine of ${member}, then restart it.`
  if (facts.vanished === undefined)
    return [
      `${dead}: its process exited`,
      `${restart} If it will not come back: ${forceLeaveCommand(member)}`,
    ]
  return facts.vanished > 1
    ? [
        `${dead}: ${facts.vanished} members vanished together, possibly in a partition`,
        `Restore the network first: ${member} may be running on the other side. ${forceLeaveAdvice(member)}`,
      ]
    : [`${dead}: its process exited or is unreachable`, `${restart} ${forceLeaveAdvice(member)}`]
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
export function toProblem(found: Finding): Problem {
  const code = found.code as ProblemCode
  const [message, remedy] = PROBLEM_TEXTS[code](found)
  const { member, address, detail, reason, facts } = found
  const problem: Problem = {
    code,
    severity: found.own ? 'error' : 'warning',
    message,
    remedy,
    ...(member === '' ? {} : { member }),
    ...(address === '' ? {} : { address }),
    evidence: detail === '' ? facts : { ...facts, detail },
  }
  return withReason(problem, reason && { is: reason })
}

/** `member` is empty unless locks wait for that voter, and `forceLeave` ends the wait. */
function missingVoterRemedy({ member, reason, facts }: Finding): string {
  const directory = facts.hadStorage === 0 ? 'its previous address' : ORIGINAL_DIRECTORY
  // The name now belongs to another process, possibly this one, which needs no reconnecting.
  if (member && reason === 'name-reused')
    return `Restart ${member} with ${directory}. ${forceLeaveAdvice(member, 'its earlier process')}`
  return member
    ? `Reconnect ${member}, or start it with ${directory}. ${forceLeaveAdvice(member)}`
    : 'Restore the network or the seeds first. If you have confirmed that the missing processes have stopped, run: hearsay recover'
}
