import { type ChildProcess, spawn } from 'node:child_process'
import { closeSync, openSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { attempt } from '../common/errors.ts'
import { GroupSignals } from './group-signals.ts'
import { listProcesses, type ProcessIds } from './process-list.ts'
import { startCommand } from './start-command.ts'

/** How long the processes of a terminated job have before SIGKILL. */
const KILL_DELAY_MS = 5_000
/** How long processes may outlive their command before they are reported. */
const LINGER_DELAY_MS = 5_000
/** How often a terminated job is checked for remaining processes. */
const EXIT_POLL_INTERVAL_MS = 50
/** How often the descendants of a command on a terminal are recorded. */
const TRACK_INTERVAL_MS = 500

function hasTerminal(): boolean {
  const terminal = attempt(() => openSync('/dev/tty', 'r'))
  if (terminal !== undefined) closeSync(terminal)
  return terminal !== undefined
}

/** Kills a process group if this process dies before it has called the returned function. */
function killGroupOnCrash(group: number): () => void {
  const script = `read done || kill -s KILL -- -${group}`
  const guard = spawn('/bin/sh', ['-c', script], { detached: true, stdio: ['pipe', 'ignore', 'ignore'] })
  // The job also runs in an image without a shell.
  guard.on('error', () => {}).stdin.on('error', () => {})
  return () => void guard.stdin.end('\n')
}

/**
 * The command of `hearsay lock`, and the processes that it starts.
 *
 * The command normally gets its own session, which identifies these processes. On a terminal that would break
 * password prompts and Ctrl-Z, so the command stays in this session and its descendants are tracked instead.
 *
 * A daemon that starts its own session is not terminated. On a terminal and on Windows, neither is a background
 * process whose parent exits immediately.
 */
export class Job {
  readonly command: ChildProcess
  /** The ID of the command's session and process group, if it has its own. */
  readonly #session: number | undefined
  /** Stops watching the job, and leaves any remaining processes running. */
  readonly close: () => void
  /** Undefined if the command shares this process's group, and so receives the group's signals directly. */
  readonly #groupSignals: GroupSignals | undefined
  /** The signals that are about to be forwarded. */
  readonly #forwarding = new Map<NodeJS.Signals, Promise<void>>()
  /** The signals that the whole job has received. */
  readonly #received = new Set<NodeJS.Signals>()
  #descendants: Set<number | undefined>

  constructor(name: string, args: readonly string[], env: NodeJS.ProcessEnv) {
    const detached = process.platform !== 'win32' && !hasTerminal()
    this.#groupSignals = detached ? new GroupSignals() : undefined
    this.command = startCommand(name, args, { env, detached })
    this.#session = detached ? this.command.pid : undefined
    this.#descendants = new Set([this.command.pid])
    if (this.#session === undefined) {
      // Ctrl-C can kill a script before its children, which then have another parent.
      const tracker = setInterval(() => this.#findProcesses(), TRACK_INTERVAL_MS)
      this.close = () => clearInterval(tracker)
    } else {
      // A supervisor's SIGKILL to this process's group does not reach another session.
      this.close = killGroupOnCrash(this.#session)
    }
  }

  /**
   * Forwards a signal to the processes that it would have reached without `hearsay lock`. One that was sent
   * to this process alone goes only to the command, which may want to stop or reload its workers itself.
   */
  forward(signal: NodeJS.Signals): void {
    const send = async (): Promise<void> => {
      const isForGroup = await this.#groupSignals?.check()
      this.#forwarding.delete(signal)
      if (isForGroup || this.#hasCommandExited) this.#signalAll(signal)
      else this.#signalCommand(signal)
    }
    if (signal === 'SIGINT') this.#signalAll(signal)
    else if (!this.#forwarding.has(signal)) this.#forwarding.set(signal, send())
  }

  /**
   * Asks the processes that have outlived the command to stop, and waits for them without a time limit.
   * Passes the IDs of slow processes to `report`.
   */
  async drain(report: (pids: number[]) => void): Promise<void> {
    await Promise.all(this.#forwarding.values())
    const requestStop = (): void => {
      if (!this.#received.has('SIGTERM')) this.#signalAll('SIGTERM')
    }
    if (!this.#received.has('SIGINT')) requestStop()
    if (await this.#exitsWithin(LINGER_DELAY_MS)) return
    report(this.#findProcesses().map(({ pid }) => pid))
    // The background processes of a shell script ignore SIGINT.
    requestStop()
    await this.#exitsWithin(Number.POSITIVE_INFINITY)
  }

  /** Sends SIGTERM to the whole job, and SIGKILL later. Resolves when no process remains. */
  async terminate(): Promise<void> {
    this.#signalAll('SIGTERM')
    for (let ms = KILL_DELAY_MS; !(await this.#exitsWithin(ms)); ms = EXIT_POLL_INTERVAL_MS)
      this.#signalAll('SIGKILL')
  }

  get #hasCommandExited(): boolean {
    return (this.command.exitCode ?? this.command.signalCode) !== null
  }

  #signalCommand(signal: NodeJS.Signals): void {
    // Record the children while they still have their parent.
    this.#findProcesses()
    this.command.kill(signal)
  }

  #signalAll(signal: NodeJS.Signals): void {
    this.#received.add(signal)
    const session = this.#session
    // The terminal has already delivered Ctrl-C, and many programs skip their cleanup on a second SIGINT.
    if (signal === 'SIGINT' && session === undefined) {
      if (!process.stdin.isTTY) this.#signalCommand(signal)
      return
    }
    const others = this.#findProcesses().filter(
      ({ pid, group }) => pid !== this.command.pid && group !== session,
    )
    if (session === undefined) this.command.kill(signal)
    else attempt(() => process.kill(-session, signal))
    for (const { pid } of others) attempt(() => process.kill(pid, signal))
  }

  async #exitsWithin(timeoutMs: number): Promise<boolean> {
    const deadline = performance.now() + timeoutMs
    while (this.#findProcesses().length > 0 || !this.#hasCommandExited) {
      if (performance.now() >= deadline) return false
      await sleep(EXIT_POLL_INTERVAL_MS)
    }
    return true
  }

  #findProcesses(): ProcessIds[] {
    const all = listProcesses()
    const wanted = this.#session ?? all.find(({ pid }) => pid === process.pid)?.session
    const inSession = all.filter(({ session }) => session === wanted)
    if (this.#session !== undefined) return inSession
    const found = new Set(inSession.filter(({ pid }) => this.#descendants.has(pid)))
    for (const { pid } of found) for (const other of inSession) if (other.parent === pid) found.add(other)
    this.#descendants = new Set([...found].map(({ pid }) => pid))
    return [...found]
  }
}
