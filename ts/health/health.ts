import { readHealth } from '../addon/packed.js'
import type { Finding } from '../addon/reader.js'
import { show } from '../common/check.js'
import { attempt } from '../common/errors.js'
import { shellWord, utc } from '../common/plain.js'
import { after, clearInterval, epochMs, performance, setInterval, type Timer } from '../common/timers.js'
import type { NativeCluster } from '../native.js'
import type { Failures } from './failures.js'
import { probed } from './probes.js'
import { type UnprotectedHandlers, unprotectedOf } from './unprotected.js'

/** What is wrong with the seed function. */
export interface SeedTrouble {
  code: 'seeds-failing' | 'seeds-empty'
  /** Why the function failed; empty if it returned no seeds. */
  detail: string
  /** Whether this member knows nobody else, so that it needs the function. */
  alone: boolean
}

/** Most failing leaders and responders that are named. */
const FAILING_MAX = 8

/** How often the addon is polled for problems. It reports them itself, except when its own thread is stuck. */
const POLL_INTERVAL_MS = 10_000
/** Delay of the check that follows a failure in user code or a pause of the process. */
const RECHECK_DELAY_MS = 1_000
/** A check that is this late indicates that the process was paused. */
const PAUSE_THRESHOLD_MS = 100

/** The stable code of a {@link Problem}. The manual lists their meanings (docs/health.md#problems). */
export type ProblemCode =
  | 'not-running'
  | 'stuck'
  | 'isolated'
  | 'seed-silent'
  | 'seed-unresolved'
  | 'seeds-failing'
  | 'seeds-empty'
  | 'udp-closed'
  | 'tcp-closed'
  | 'tcp-unreachable'
  | 'idle-connections'
  | 'key-differs'
  | 'key-missing-here'
  | 'key-missing-there'
  | 'label-differs'
  | 'clock-off'
  | 'clocks-differ'
  | 'member-dead'
  | 'work-failing'
  | 'no-keys'
  | 'http-unprotected'
  | 'memory-low'
  | 'overload'
  | 'state-differs'
  | 'store-full'
  | 'writes-refused'
  | 'quota-reached'
  | 'limiter-full'
  | 'counters-stalled'
  | 'members-full'
  | 'no-lock-quorum'
  | 'exit-refuted'
  | 'storage-failing'

/** A health problem of this member or its environment. */
export interface Problem {
  /** The kind of problem. Match on the code, because messages can change. */
  code: ProblemCode
  /** `error` if the problem makes this member unhealthy. `warning` if it concerns another member or an unknown sender. */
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
  /** For a readiness probe: whether this member should receive traffic (docs/health.md#readiness). A partition does not affect it. */
  ready: boolean
  /** All current problems, including warnings. */
  problems: Problem[]
}

type Text = readonly [message: string, remedy: string]

function seconds(ms: number | undefined): string {
  const secs = Math.round((ms ?? 0) / 1_000)
  if (secs < 120) return `${secs} s`
  return secs < 7_200 ? `${Math.round(secs / 60)} min` : `${Math.round(secs / 3_600)} h`
}

const megabytes = (bytes: number | undefined): string => `${Math.round((bytes ?? 0) / 1e6)} MB`

const usage = ({ detail, facts }: Finding): string =>
  `the namespace ${show(detail)} holds ${facts.entries} keys and ${facts.tombstones} deleted keys in ${facts.bytes} bytes`

/** How far a clock is from another one, such as "3 s ahead of" or "3 s behind". */
function ahead(ms: number | undefined): string {
  return `${seconds(Math.abs(ms ?? 0))} ${(ms ?? 0) < 0 ? 'behind' : 'ahead of'}`
}

/** What a member does that is alone and none of its own seeds. */
const waiting = (waits: number | undefined): string =>
  waits === undefined
    ? ''
    : '; until a seed answers, `ready()` and `claim` wait, and this member gets no locks'

const clockOff = (own: boolean, member: string, aheadMs: number | undefined): Text => [
  own
    ? `the wall clock is ${ahead(aheadMs)} that of most members`
    : `the wall clock of ${member} is ${ahead(aheadMs)} that of most members`,
  'Set the clock of that machine by NTP: the newest write of a key is found by time.',
]

/** Message and remedy of each problem. `own` means that the problem hinders this member, for example because it concerns its only seed. */
const TEXTS: Readonly<Record<ProblemCode, (found: Finding) => Text>> = {
  'not-running': ({ detail }) => [`the member is ${detail}`, 'Start a new one.'],
  stuck: ({ facts }) => [
    `the native thread has done nothing for ${seconds(facts.lateMs)}`,
    'Restart the process. If the machine is not overloaded, please report it.',
  ],
  isolated: ({ facts }) => [
    `nobody has been heard for ${seconds(facts.silentMs)}; ${facts.living} others count as living, ${facts.dead} as dead`,
    facts.living === 0
      ? 'Start the others again. If they run, look at the network of this machine and at firewalls for UDP.'
      : 'Look at the network of this machine and at firewalls for UDP. If the others are down, start them.',
  ],
  'seed-silent': ({ address, detail, facts }) => [
    facts.answersTcpMs === undefined
      ? `the seed ${address} does not answer${detail === '' ? '' : ` (${detail})`}${waiting(facts.waits)}`
      : `the seed ${address} has answered over TCP, and no datagram of it has come yet${waiting(facts.waits)}`,
    `Start the member there, correct \`seeds\`, or open its port for UDP and TCP.${
      facts.waits === undefined ? '' : ' A member that may be the first one must be among its own `seeds`.'
    }`,
  ],
  'seed-unresolved': ({ address, detail, facts }) => [
    `the seed ${address} cannot be used: ${detail}${waiting(facts.waits)}`,
    'Look at the name service, or correct `seeds` or `bind`. In Kubernetes, give the headless service `publishNotReadyAddresses: true`. Names are looked up again by themselves.',
  ],
  'seeds-failing': ({ detail }) => [
    `the seed function failed: ${detail}`,
    'Look at what the function asks, and at what it gives. It is called again by itself.',
  ],
  'seeds-empty': () => [
    'the seed function gives no address, and nobody else is known',
    'If others run, correct the function. The first member of a cluster needs no other address.',
  ],
  'udp-closed': ({ own, address, member }) => [
    own
      ? `the seed ${address} answers over TCP, but no datagram of it arrives`
      : `${member} at ${address} reaches this member over TCP, but gets no datagram from it`,
    'Open the port of both for UDP in firewalls, security groups and published ports (`-p 7946:7946/udp`). Who gives `advertise` gets answers only there: correct it if others cannot reach this address.',
  ],
  'tcp-closed': ({ detail }) => [
    `no TCP connection to this member can be opened by ${detail}`,
    'Open the port of this member for TCP: what is larger than a datagram needs it.',
  ],
  'tcp-unreachable': ({ member, address }) => [
    `no TCP connection to ${member} at ${address} can be opened, though its datagrams arrive`,
    'Open the port of that member for TCP: what is larger than a datagram needs it.',
  ],
  'idle-connections': ({ address, facts }) => [
    `${facts.connections} TCP connections were held open without authenticating, for example from ${address}`,
    'Stop the program at that address, or restrict the cluster port to members in the firewall. The oldest of these connections are closed to make room for members.',
  ],
  'key-differs': ({ own, address, facts }) => [
    own
      ? `the seed ${address} does not accept this member: it has none of its \`keys\`, or another \`cluster\` label`
      : `${facts.packets} packets from ${address} are sealed by a key that is not in \`keys\``,
    'Give all members the same `keys` and the same `cluster`. While keys are exchanged, each needs the old and the new one.',
  ],
  'key-missing-here': ({ own, address, facts }) => [
    own
      ? `the seed ${address} does not accept this member, which has no \`keys\``
      : `${facts.packets} packets from ${address} are sealed, but this member has no \`keys\``,
    'Give this member the `keys` of the others.',
  ],
  'key-missing-there': ({ own, address, facts }) => [
    own
      ? `the seed ${address} has no \`keys\`, but this member has`
      : `${facts.packets} packets from ${address} are not sealed, but this member has \`keys\``,
    'Give the process there the `keys` of this member.',
  ],
  'label-differs': ({ own, address, facts }) => [
    own
      ? `the seed ${address} belongs to another cluster: its label \`cluster\` differs`
      : `${facts.packets} packets from ${address} belong to another cluster: their label \`cluster\` differs`,
    'Give members of one cluster the same `cluster`. If they are meant to be apart, correct their `seeds`.',
  ],
  'clock-off': ({ own, member, facts }) => {
    if (facts.refusedForMs === undefined) return clockOff(own, member, facts.aheadMs)
    return [
      `others refuse what this member writes until ${utc(epochMs() + facts.refusedForMs)}, because its clock was ahead`,
      'Wait until then, and they get it all; or start this member again without its `storage`, and what it wrote since is lost.',
    ]
  },
  'clocks-differ': ({ member, facts }) => [
    `the wall clock is ${ahead(facts.aheadMs)} that of ${member}; so few members cannot tell which is right`,
    'Compare both with a right clock, and set the wrong one by NTP.',
  ],
  'member-dead': ({ member, address, facts }) => [
    `${member} at ${address} has been dead since ${utc(epochMs() - (facts.deadMs ?? 0))}: its process has ended, or nobody can reach it`,
    `Look at the log of ${member} and at its machine, and start it again. If it will not come back: hearsay force-leave ${shellWord(member)}`,
  ],
  'work-failing': ({ detail, facts }) => [
    `${detail} (${facts.failures} times within five minutes)`,
    'Correct what the error names. The function is called again, but its work is not done meanwhile.',
  ],
  'no-keys': ({ address }) => [
    `\`keys\` is undefined, and others reach ${address}: whoever does can join, read and change everything`,
    'Set the variable or file that holds the keys, on all members. If you want no encryption, leave the option `keys` out, or set `HEARSAY_KEYS=none`.',
  ],
  'http-unprotected': ({ detail }) => [
    `${detail}: any local process can read and change the cluster, and so can remote callers behind a local proxy`,
    'Set `token` or `authorize`. A proxy cannot always be recognised.',
  ],
  'memory-low': ({ own, facts }) => [
    `this container has ${megabytes(facts.leftBytes)} of its ${megabytes(facts.limitBytes)} of memory left${own ? ', so new keys are refused' : ''}; the state has ${megabytes(facts.storeBytes)}`,
    'Give the containers of all members more memory, or delete keys. A process that needs more than its container has is killed.',
  ],
  overload: ({ facts }) => [
    `more is sent than fits: ${facts.dropped} messages were dropped, the oldest write has waited ${seconds(facts.backlogAgeMs)}`,
    'Send less, or raise `bandwidth.bytesPerSecondMax` on all members. State arrives later; broadcasts can be lost.',
  ],
  'no-lock-quorum': ({ detail }) => [
    `no lock can be granted: ${detail}`,
    'Start the missing members again. If they certainly no longer run, do what the detail names.',
  ],
  'exit-refuted': ({ member, address }) => [
    `${member} at ${address} counted as exited but is running, so a lock may have had two holders`,
    'Call `forceLeave` only for processes that have exited, and check `locks.presumeDeadAfterMs`. Behind a service mesh, set `failureDetector.lines: false`.',
  ],
  'state-differs': ({ own, member, detail, facts }) => [
    own
      ? `this member has had another state than ${detail} for ${seconds(facts.lastingMs)}, and repairs do not end it: it may lack keys for good`
      : `${member} has had another state than this member for ${seconds(facts.lastingMs)}, and repairs do not end it: it may lack keys for good`,
    'Find out which member lacks keys, for example by `hearsay kv list`, and whether its `limits` are smaller. Start that one again, so that it gets the whole state; if it has `storage`, move that folder away before. Please report it.',
  ],
  'limiter-full': ({ detail, facts }) => [
    `the rate limiters of ${show(detail)} have more keys than \`keysMax\` (${facts.keysMax}): ${facts.evicted} open windows were evicted, ${facts.blocks} of them over their limit`,
    'Raise `keysMax` on all members, or limit by a key that clients cannot choose. The count of an evicted key starts again at 0.',
  ],
  'counters-stalled': ({ detail, facts }) => [
    `${facts.unwritten === 0 ? 'old entries cannot be folded' : `additions to ${facts.unwritten} keys are only in memory`} in the counters ${detail}`,
    'Remove the cause that the message names. hearsay retries by itself; a crash before then loses the additions that are only in memory.',
  ],
  'quota-reached': (found) => [
    `a quota rejects writes: ${usage(found)}`,
    'Delete keys of the namespace, or raise its `quota` on all members. Other namespaces and the state of the application are not affected.',
  ],
  'store-full': (found) => [
    (found.facts.refused === 0
      ? 'the store is full: new keys are refused'
      : 'the store is full: this member lacks keys that others have, or that are on its disk, and new ones are refused') +
      (found.detail === '' ? '' : `; ${usage(found)}`),
    'Raise `limits.entriesMax` or `limits.storeBytesMax` on all members, to the same value. Deleted keys make room for bytes at once, but still count as entries for a day. With `memory-low`, raise the memory limit instead.',
  ],
  'writes-refused': ({ member }) => [
    `${member} has no room for keys that this member writes, so it lacks them and \`spread\` times out`,
    'Give that member more memory or the same `limits` as the others, or delete keys. It catches up once it has room.',
  ],
  'members-full': ({ own, address, member }) => [
    own
      ? `the cluster of the seed ${address} is full: as many members live there as its \`limits.membersMax\` allows`
      : `${member} at ${address} could not join, because as many members live as \`limits.membersMax\` allows`,
    'Raise `limits.membersMax` on all members, to the same value, or stop some of them.',
  ],
  'storage-failing': ({ detail }) => [
    detail,
    'Look at the disk, and delete keys if it is full. The member goes on in memory and saves everything once it works again. If its folder was removed, start the member again.',
  ],
}

/** Turns a problem that the addon has found into one for users. */
function problem(found: Finding): Problem {
  const code = found.code as ProblemCode
  const [message, remedy] = TEXTS[code](found)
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

/** The finding of a problem that does not hinder this member, to be filled in. */
const NOTHING = { own: false, member: '', address: '', detail: '', facts: {} } as const

/** A problem that hinders this member and that the TypeScript layer knows of, not the addon. */
const ownProblem = (code: ProblemCode, detail: string): Problem =>
  problem({ ...NOTHING, code, own: true, detail })

/** The health of a member that leaves or has ended. */
function notRunning(phase: string): Health {
  const problems = [ownProblem('not-running', phase)]
  const reasons = problems.map(({ message }) => message)
  return { healthy: false, reasons, live: phase === 'leaving', ready: false, problems }
}

/** Identifies a problem, so that one that lasts is reported once, whatever its figures are. */
const keyOf = ({ code, severity, member, evidence }: Problem): string =>
  [
    code,
    severity,
    member,
    code === 'work-failing' ? `${evidence.kind} ${evidence.name}` : '',
    ['quota-reached', 'limiter-full', 'counters-stalled'].includes(code) ? evidence.detail : '',
  ].join(' ')

/** What {@link HealthWatch} needs of its cluster. */
export interface HealthHost {
  /** The running member; undefined if it does not run. */
  native(): NativeCluster | undefined
  /** What the member does if it does not run, such as `leaving` or `stopped`. */
  phase(): string
  /** Why nothing can be saved to disk; empty if it can. */
  storageFailure(): string
  seedTrouble(): SeedTrouble | undefined
  /** The address that others reach without keys, though the program names `keys`; undefined if all is well. */
  openAddress(): string | undefined
  /** Emits the event `problem`. */
  began(problem: Problem): void
  /** Emits the event `problemEnded`. */
  ended(problem: Problem): void
}

/** Finds out what is wrong with a member, and reports once when a problem begins and once when it ends. */
export class HealthWatch {
  readonly #host: HealthHost
  readonly #failures: Failures
  readonly #unprotected: UnprotectedHandlers
  readonly #timer: NodeJS.Timeout
  #soon: Timer | undefined
  #known = new Map<string, Problem>()

  constructor(cluster: object, failures: Failures, host: HealthHost) {
    this.#host = host
    this.#failures = failures
    this.#unprotected = unprotectedOf(cluster)
    this.#unprotected.onChange = () => this.update()
    let due = performance.now() + POLL_INTERVAL_MS
    this.#timer = setInterval(() => {
      const late = performance.now() - due
      due = performance.now() + POLL_INTERVAL_MS
      // After a pause of the machine or by Ctrl-Z the native thread has to run and to hear others first, or it would seem stuck and cut off.
      if (late > PAUSE_THRESHOLD_MS) this.checkSoon()
      else this.update()
    }, POLL_INTERVAL_MS).unref()
  }

  now(): Health {
    const native = this.#host.native()
    if (native === undefined) return notRunning(this.#host.phase())
    // The member may have ended by itself, and the event that says so has not come yet.
    return attempt(() => this.#evaluate(native)) ?? notRunning('stopped')
  }

  /** Throws if the member has ended by itself. */
  #evaluate(native: NativeCluster): Health {
    const { live, joined, findings } = readHealth(native.health())
    const problems = [...findings, ...probed(native)].map(problem)
    const failure = this.#host.storageFailure()
    if (failure !== '') problems.push(ownProblem('storage-failing', failure))
    const seedTrouble = this.#host.seedTrouble()
    if (seedTrouble !== undefined) {
      const { code, detail, alone } = seedTrouble
      const isOwn = alone && code === 'seeds-failing'
      problems.push(problem({ ...NOTHING, code, own: isOwn, detail }))
    }
    const openAddress = this.#host.openAddress()
    if (openAddress !== undefined) {
      problems.push(problem({ ...NOTHING, code: 'no-keys', address: openAddress }))
    }
    const unprotected = this.#unprotected.describe()
    if (unprotected !== undefined)
      problems.push(problem({ ...NOTHING, code: 'http-unprotected', detail: unprotected }))
    for (const { kind, name, lately, lastAt, lastError } of this.#failures.recent().slice(0, FAILING_MAX)) {
      const detail = `the ${kind} of '${name}' fails again and again: ${lastError}`
      const found = { ...NOTHING, code: 'work-failing', detail, facts: { failures: lately } }
      const evidence = { kind, name, failures: lately, lastAt, lastError }
      problems.push({ ...problem(found), evidence })
    }
    const reasons = problems.filter(({ severity }) => severity === 'error').map(({ message }) => message)
    return { healthy: reasons.length === 0, reasons, live, ready: live && joined, problems }
  }

  /** Looks what is wrong in a moment: the addon does not know that a function of the user's has failed. */
  checkSoon(): void {
    this.#soon ??= after(RECHECK_DELAY_MS, () => {
      this.#soon = undefined
      this.update()
    }).unref()
  }

  /** Ends the regular checks. */
  end(): void {
    clearInterval(this.#timer)
    this.#soon?.cancel()
  }

  /** Reports the problems that have begun or ended since the last call. */
  update(): void {
    const native = this.#host.native()
    if (native === undefined) return
    const health = attempt(() => this.#evaluate(native))
    // The member is stopping just now.
    if (health === undefined) return
    const before = this.#known
    this.#known = new Map()
    const begun: Problem[] = []
    for (const problem of health.problems) {
      // The addon still looks for the reason, which may turn this into another problem.
      if (problem.code === 'seed-silent' && problem.evidence.detail === undefined) continue
      const key = keyOf(problem)
      if (!before.delete(key) && !this.#known.has(key)) begun.push(problem)
      this.#known.set(key, problem)
    }
    // Before those that begin: of a warning that has become an error, whoever keeps problems by their code has to forget the warning only.
    for (const problem of before.values()) this.#host.ended(problem)
    for (const problem of begun) this.#host.began(problem)
  }
}
