import { once } from 'node:events'
import { constants } from 'node:os'
import type { Cluster } from '../cluster.ts'
import { codeOf, messageOf } from '../common/errors.ts'
import { COMMAND_TAG } from '../common/member.ts'
import { plain } from '../common/plain.ts'
import type { Held } from '../coordination/lock.ts'
import { type Args, CommandFailed, parseDuration } from './args.ts'
import { ErrorResponse, pathWithSegment } from './client.ts'
import type { Command, Context } from './command.ts'
import { Job } from './job.ts'
import { readKeys } from './keys-file.ts'
import { startReachable } from './reachable.ts'
import { ignoredVariables } from './variables.ts'

/** Maximum wait for the lock, in seconds. */
const WAIT_MAX_S = 2_147_483
/** The timeout for joining the cluster is `--wait`, clamped to this range of seconds. */
const JOIN_TIMEOUT_RANGE_S = [5, 30] as const
/** Maximum seeds that `hearsay lock` takes from the member list of the agent at `--http`. */
const SEEDS_MAX = 8
/** The largest `limits.valueBytesMax`. A member with a lower limit than its cluster could fail to join or to lock. */
const VALUE_BYTES_MAX = 16_777_216

/** Timeout of one request that checks whether the agent can be granted locks. */
const POLL_TIMEOUT_S = 10

/**
 * Waits up to `wait` seconds until the agent at `--http` can acquire locks, checking at least once. Joining
 * earlier is unsafe: while the agent has not reached its seeds or is partitioned, a member that it cannot see
 * may hold the lock.
 */
async function waitUntilAgentCanLock(
  { client, signal, words: [key = ''] }: Context,
  wait: number,
): Promise<void> {
  const end = Date.now() + wait * 1_000
  for (let isReported = false; ;) {
    const timeoutMs = Math.min(Math.max(end - Date.now(), 1), POLL_TIMEOUT_S * 1_000)
    try {
      await client.request(pathWithSegment('v1/locks/ready/', key), {
        query: [['timeoutMs', String(Math.ceil(timeoutMs))]],
      })
      return
    } catch (error) {
      const lacksQuorum = error instanceof ErrorResponse && error.code === 'ERR_HEARSAY_NO_QUORUM'
      if (!lacksQuorum || signal.aborted || Date.now() >= end) throw error
      if (!isReported) process.stderr.write(`hearsay: still waiting: ${plain(error.message)}\n`)
      isReported = true
    }
  }
}

/**
 * Returns the seeds from `--join`. Without that option, it waits until the agent at `--http` can acquire
 * locks, and returns the addresses of members that the agent knows.
 */
async function findSeeds(context: Context, wait: number): Promise<string[]> {
  const { args, client } = context
  const seeds = args.texts('join').map((seed) => seed.trim())
  if (seeds.length > 0) return seeds
  await waitUntilAgentCanLock(context, wait)
  const { members } = await client.request<{ members: { address: string }[] }>('v1/members')
  return members.slice(0, SEEDS_MAX).map(({ address }) => address)
}

/** Starts the temporary member that holds the lock, and waits until it has joined. `wait` is in seconds. */
function joinCluster(args: Args, seeds: string[], wait: number, signal: AbortSignal): Promise<Cluster> {
  const keysFile = args.text('keys-file')
  const joinS = Math.min(Math.max(wait, JOIN_TIMEOUT_RANGE_S[0]), JOIN_TIMEOUT_RANGE_S[1])
  const options = {
    cluster: args.text('cluster'),
    bind: args.text('bind'),
    seeds,
    // Without a key, this member can join only a cluster that has chosen to have none.
    keys: keysFile === undefined ? ['none'] : readKeys(keysFile),
    tags: { role: 'lock', [COMMAND_TAG]: 'lock' },
    // This machine may vanish with its job, and must not take the quorum along.
    locks: { voter: false },
    limits: { valueBytesMax: VALUE_BYTES_MAX },
  }
  return startReachable(options, 0, (cluster) =>
    cluster.ready({ members: 2, timeoutMs: Math.ceil(joinS * 1_000), signal }).catch((error) => {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
      const ignored = ignoredVariables(args).filter(
        ({ flag }) => flag === '--keys-file' || flag === '--cluster',
      )
      const unread = ignored.map(({ variable }) => `; ${variable} is not read`).join('')
      const needs = `pass the same --keys-file and --cluster as the other members${unread}`
      throw new CommandFailed(
        `no member at ${seeds.join(', ')} accepted this member within ${joinS} s; ${needs}`,
      )
    }),
  )
}

function reportLingering(pids: readonly number[]): void {
  process.stderr.write(`hearsay: the command has exited; waiting for its processes: ${pids.join(', ')}\n`)
}

/**
 * Waits for the command and returns its exit code. Forwards signals, and terminates the job if the lock is
 * lost. In both cases it also waits for the processes that the command has started.
 */
async function superviseCommand(job: Job, held: Held): Promise<number> {
  let isInterrupted = false
  const forward = (signal: NodeJS.Signals): void => {
    // Many servers only reload on SIGHUP.
    isInterrupted ||= signal !== 'SIGHUP'
    job.forward(signal)
  }
  const endCommand = (): void => {
    process.stderr.write(
      `hearsay: the lock '${plain(held.key)}' was lost, so the command is being terminated\n`,
    )
    void job.terminate()
  }
  const signals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const
  for (const signal of signals) process.on(signal, forward)
  held.signal.addEventListener('abort', endCommand, { once: true })
  try {
    const [code, signal] = (await once(job.command, 'exit')) as [number | null, NodeJS.Signals | null]
    if (isInterrupted || signal !== null || held.signal.aborted) await job.drain(reportLingering)
    return code ?? 128 + (signal === null ? 0 : constants.signals[signal])
  } finally {
    job.close()
    held.signal.removeEventListener('abort', endCommand)
    for (const signal of signals) process.off(signal, forward)
  }
}

/** The value of `--wait` in seconds. */
function parseWaitSeconds(args: Args): number {
  const text = args.text('wait') ?? ''
  const hasUnit = Number.isNaN(Number(text))
  return hasUnit
    ? parseDuration(text, 'wait', 0, WAIT_MAX_S * 1_000) / 1_000
    : args.number('wait', WAIT_MAX_S, 0, WAIT_MAX_S)
}

const lock: Command = {
  name: 'lock',
  usage: 'NAME COMMAND [ARGUMENT]...',
  summary: 'runs a command while holding a distributed lock',
  details: [
    'Write -- before the command: hearsay lock backup -- pg_dump --file all.sql app',
    'The command receives a fencing token in HEARSAY_LOCK_TOKEN, and is terminated with its child processes if the lock is lost. hearsay exits with the exit code of the command.',
    'If hearsay itself is killed by SIGKILL, the command can continue without the lock. Have your database reject lower tokens.',
    'A temporary member holds the lock. Its seeds are --join, or else the members that the agent at --http knows.',
    'If that agent has not joined its cluster yet, or sees too few members, the command waits until it does.',
  ].join('\n'),
  options: {
    join: { multiple: true, value: 'HOST:PORT', help: 'seed address; may be repeated' },
    cluster: { value: 'NAME', help: 'cluster label' },
    'keys-file': { value: 'FILE', help: 'encryption keys, one per line' },
    bind: {
      value: 'HOST:PORT',
      help: 'address for gossip, UDP and TCP; default: a free port that can reach the seeds',
    },
    wait: {
      value: 'TIME',
      help: 'maximum wait, such as 30s; 0 fails unless the lock is free; default: no limit',
    },
  },
  arguments: [2, 4_096],
  async run(context) {
    const { args, words } = context
    const [key = '', file = '', ...commandArgs] = words
    const wait = parseWaitSeconds(args)
    const seeds = await findSeeds(context, wait)
    let isWaiting = true
    const ended = new AbortController()
    for (const name of ['SIGTERM', 'SIGHUP'] as const)
      process.on(name, () => {
        if (isWaiting) process.exitCode = 128 + constants.signals[name]
        ended.abort()
      })
    const signal = AbortSignal.any([context.signal, ended.signal])
    let cluster: Cluster | undefined
    try {
      cluster = await joinCluster(args, seeds, wait, signal)
      await using held = await cluster.lock(key, { timeoutMs: Math.round(wait * 1_000), signal })
      isWaiting = false
      const env = { ...process.env, HEARSAY_LOCK_TOKEN: String(held.token) }
      const job = new Job(file, commandArgs, env)
      const failed = once(job.command, 'error').then(([error]) => {
        throw new CommandFailed(`${file} could not be started: ${messageOf(error)}`)
      })
      const code = await Promise.race([superviseCommand(job, held), failed])
      // Check the lock again: if the machine was suspended, the command may have finished before the loss was
      // detected.
      if (held.signal.aborted && code === 0) {
        throw new CommandFailed(`the lock '${plain(key)}' was lost before the command finished`)
      }
      process.exitCode = code
    } catch (error) {
      if (!isWaiting || !ended.signal.aborted) throw error
    } finally {
      // Leave gracefully even after a SIGTERM, such as from `timeout`, so that the other members do not
      // declare this one dead.
      await cluster?.leave()
    }
  },
}

export const lockCommands: readonly Command[] = [lock]
