// An operator's recovery of a lost quorum. The addon decides; this file repeats its steps until it has.
import { object, only } from '../common/check.ts'
import { callAddon, HearsayError } from '../common/errors.ts'
import { performance, sleep } from '../common/timers.ts'
import { signal, timeoutMs, type WaitOptions } from '../common/wait.ts'
import { forceLeaveCommand } from '../health/force-leave.ts'
import type { NativeCluster } from '../native.ts'
import { awaitGrant } from './bootstrap.ts'
import type { Locks } from './lock.ts'

/** Options of `Cluster.recoverQuorum`. `timeoutMs` defaults to 60,000. */
export interface RecoverQuorumOptions extends WaitOptions {
  /** The `plan` of a preview, whose processes have all stopped. Without it, the call changes nothing. */
  confirm?: string | undefined
}

/** A process that a quorum recovery gives up. */
export interface LostProcess {
  /** The ID of the process, as in `voters()`. */
  id: string
  /** Its name, which a replacement may have taken. `null` if no live member has a record of the process. */
  name: string | null
  /** Its last address. `null` if no live member has a record of the process. */
  address: string | null
  /** Whether it is a voter. */
  voter: boolean
  /** Whether a member has evidence of its exit. Otherwise it may still be running. */
  exited: boolean
}

/** The result of `Cluster.recoverQuorum`. */
export interface QuorumRecovery {
  /** `'not-needed'` means that the reachable members have a quorum. Only `'recovered'` changed anything. */
  status: 'not-needed' | 'preview' | 'recovered'
  /** Identifies what is given up; pass it as `confirm`. `undefined` if no recovery is needed. */
  plan: string | undefined
  /** The number of reachable members, which continue. */
  members: number
  /** The missing voters, then the other unreachable processes. */
  lost: LostProcess[]
  /** This member's seeds at which an unknown process may be running. */
  seeds: string[]
  /** The members for whose storage directories updates wait, after a restart of all members. */
  directories: string[]
  /** What the recovery can lose or, if none is needed, what else is to do, as sentences for the operator. */
  warnings: string[]
}

type Step = ReturnType<NativeCluster['recoverQuorum']>

const DEFAULT_TIMEOUT_MS = 60_000
const STEP_INTERVAL_MS = 50
/** How long a call keeps announcing new voters, even if it is aborted or times out. */
const ANNOUNCE_MIN_MS = 3_000
const NAMES_MAX = 10

const WARNINGS = [
  'If a given-up process is still running, for example behind a partition, a lock can have two holders.',
  'Writes and confirmed updates that only the given-up processes have are lost.',
]

const checkOptions = object({
  timeoutMs,
  signal,
  confirm: only<string>(
    'the plan of a preview (16 hex digits)',
    (value) => typeof value === 'string' && /^[0-9a-f]{16}$/i.test(value),
  ),
})

function listAwaited({ awaited }: Step): string {
  const more = awaited.length > NAMES_MAX ? ` and ${awaited.length - NAMES_MAX} more` : ''
  return awaited.toSorted().slice(0, NAMES_MAX).join(', ') + more
}

function describeDelay(step: Step): string {
  if (step.status === 'polling' && step.awaited.length === 0)
    return 'the unreachable processes may still answer. Nothing was changed'
  return step.status === 'polling'
    ? `these members do not answer, or see other live members than this one: ${listAwaited(step)}. Nothing was changed; restore the network between the live members, and retry`
    : `it has begun, but is not acknowledged by: ${listAwaited(step)}. Check health() on those members, and retry`
}

function timeoutError(step: Step, timeoutMs: number): HearsayError {
  const cause = describeDelay(step)
  return new HearsayError('ERR_HEARSAY_TIMEOUT', `quorum recovery timed out after ${timeoutMs} ms: ${cause}`)
}

function toResult(status: 'preview' | 'recovered', step: Step): QuorumRecovery {
  const { plan, members, seeds, directories } = step
  const warnings = [...WARNINGS]
  if (step.awaited.length > 0)
    warnings.push(
      `The list may omit processes that were lost before this member joined, because these members have lost more than they can report: ${listAwaited(step)}. Preview on the member that has run longest.`,
    )
  const lost = step.lost.map(({ name = null, address = null, ...rest }) => ({ name, address, ...rest }))
  return { status, plan, members, lost, seeds, directories, warnings }
}

function notNeeded({ plan, members, directories }: Step, awaitsBootstrap: boolean): QuorumRecovery {
  const warnings = directories.map(
    (name) =>
      `Updates wait for the storage directory of ${name}. If it is lost and that member has stopped, run: ${forceLeaveCommand(name)}`,
  )
  if (awaitsBootstrap) warnings.push('The locks are not bootstrapped. Run once: hearsay bootstrap-locks')
  return { status: 'not-needed', plan, members, lost: [], seeds: [], directories, warnings }
}

/** @internal See `Cluster.recoverQuorum`. */
export async function recoverQuorum(
  native: () => NativeCluster,
  locks: Locks,
  awaitsBootstrap: () => boolean,
  options: RecoverQuorumOptions | undefined,
): Promise<QuorumRecovery> {
  const { confirm, timeoutMs = DEFAULT_TIMEOUT_MS, signal } = checkOptions(options ?? {}, 'recoverQuorum')
  const deadline = performance.now() + timeoutMs
  let announceUntil: number | undefined
  // Members that miss the announcement keep waiting for their seeds and directories.
  const mayStop = (): boolean => announceUntil === undefined || performance.now() >= announceUntil
  const advance = async (since?: number): Promise<Step> => {
    // Sleeping first keeps an aborted call from taking a step.
    await sleep(STEP_INTERVAL_MS, signal && mayStop() ? { signal } : undefined)
    return callAddon(native(), (addon) => addon.recoverQuorum(since, confirm))
  }
  const first = await advance()
  let step = first
  while (step.status === 'polling' || step.status === 'announcing') {
    if (step.status === 'announcing') announceUntil ??= performance.now() + ANNOUNCE_MIN_MS
    if (mayStop() && performance.now() >= deadline) throw timeoutError(step, timeoutMs)
    step = await advance(first.since)
  }
  if (step.status === 'preview' && confirm !== undefined) {
    const text = `the plan ${confirm} does not match what this member would give up now`
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', `${text}. Nothing was changed. Check a new preview`)
  }
  if (step.status === 'not-needed') return notNeeded(step, awaitsBootstrap())
  if (step.status !== 'recovered') return toResult(step.status, step)
  await awaitGrant(locks, Math.max(1, Math.ceil(deadline - performance.now())), signal).catch((error) => {
    if (!(error instanceof HearsayError) || error.code !== 'ERR_HEARSAY_NO_QUORUM') throw error
    const text = `the voters are replaced, but granted no lock within ${timeoutMs} ms; old leases must expire first`
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', text, { cause: error })
  })
  return toResult('recovered', { ...step, directories: first.directories })
}
