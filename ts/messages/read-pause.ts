import { afterPendingReads, setImmediate } from '../common/timers.ts'

/** Node.js reads a stream this many times in one turn. Waiting for more would never end under overload. */
const READS_MAX = 32

/** What {@link ReadPause} needs from the transport. */
export interface ReadPauseHost {
  /** Whether the dispatcher has paused a batch, during which nothing is read. */
  isPaused(): boolean
  resumeStreams(): void
  /** Dispatches the messages in the addon's inbox. */
  drainInbox(): void
}

/** Resumes reading after a paused batch, and holds back the timeouts whose answers may be unread until then. */
export class ReadPause {
  readonly #host: ReadPauseHost
  /** Whether the streams have resumed, but have not been read yet. */
  #isResuming = false
  #resumeCount = 0
  /** The callbacks that wait for the next read. There is at most one for each pending request and retry. */
  readonly #awaitingRead: (() => void)[] = []
  /** The callbacks that wait until the messages of that read are dispatched. */
  readonly #awaitingDispatch: (() => void)[] = []

  constructor(host: ReadPauseHost) {
    this.#host = host
  }

  /** Calls `act` once the messages that have arrived by now are dispatched. */
  afterReads(act: () => void): void {
    afterPendingReads(() => {
      if (this.#isResuming || this.#host.isPaused()) this.#awaitingRead.push(act)
      else act()
    })
  }

  /** Like {@link afterReads}, but also covers a backlog that takes several reads, each with a paused batch. */
  async untilBacklogRead(): Promise<void> {
    for (let reads = 0; reads < READS_MAX; reads++) {
      const before = this.#resumeCount
      await new Promise<void>((resolve) => this.afterReads(resolve))
      if (this.#resumeCount === before) return
    }
  }

  /** Called when a paused batch has finished. */
  resume(): void {
    this.#resumeCount++
    this.#runDispatched()
    this.#host.resumeStreams()
    this.#isResuming = true
    setImmediate(() => {
      this.#isResuming = false
      this.#host.drainInbox()
      for (const act of this.#awaitingRead.splice(0)) this.#awaitingDispatch.push(act)
      if (!this.#host.isPaused()) this.#runDispatched()
    })
  }

  #runDispatched(): void {
    for (const act of this.#awaitingDispatch.splice(0)) act()
  }
}
