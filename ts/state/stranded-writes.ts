// A script and the first instance of a service look alike: neither reaches a seed, and both confirm their writes. They
// differ when they leave. The script must fail, because its work is lost. The service only logs a warning.
import { HearsayError } from '../common/errors.js'
import { perProcess } from '../common/per-process.js'
import type { Problem } from '../health/health.js'
import { packageScriptName } from '../options/environment.js'
import { isClusterWorker } from '../options/workers.js'

/** nodemon restarts a service with SIGUSR2. */
const TERMINATION_SIGNALS: readonly string[] = ['SIGTERM', 'SIGINT', 'SIGUSR2']

const NOT_A_SCRIPT = 'In a service, call `shutdown` instead of `leave`. In a test, set NODE_ENV=test.'

const signals = perProcess('signal handlers', () => {
  const state = {
    members: 0,
    /** Whether the process has had a handler. One that was added with `once` is gone by the time it runs. */
    wereHandled: false,
    onNewListener(event: string | symbol): void {
      if (typeof event === 'string' && TERMINATION_SIGNALS.includes(event)) state.wereHandled = true
    },
  }
  return state
})

/** @internal Watches for handlers of termination signals until a member has stopped. */
export function watchSignalHandlersUntil(stopped: Promise<void>): void {
  signals.wereHandled ||= TERMINATION_SIGNALS.some((signal) => process.listenerCount(signal) > 0)
  if (signals.members++ === 0) process.on('newListener', signals.onNewListener)
  void stopped.then(() => {
    if (--signals.members === 0) process.off('newListener', signals.onNewListener)
  })
}

/** Whether a test runner or a development server runs this process. Many of them do not set `NODE_ENV`. */
function isTestOrDevelopment(): boolean {
  const { NODE_ENV, NODE_TEST_CONTEXT, VITEST, WATCH_REPORT_DEPENDENCIES } = process.env
  if (NODE_ENV === 'test' || NODE_ENV === 'development') return true
  // `node --test`, Vitest and `node --watch` set these variables, and Mocha, Jasmine and Jest define these globals.
  if (NODE_TEST_CONTEXT || VITEST || WATCH_REPORT_DEPENDENCIES) return true
  if ('describe' in globalThis && 'it' in globalThis) return true
  return NODE_ENV !== 'production' && /^(test|dev|watch)\b/.test(packageScriptName())
}

/** @internal A service handles signals, or is a worker of `node:cluster`, whose primary may handle them. */
export const isScript = (): boolean => !signals.wereHandled && !isClusterWorker() && !isTestOrDevelopment()

/**
 * The addon sets `waits` if this member is alone and is not one of its own seeds. It knows nothing of a seed function,
 * and stops waiting for a name without an address. Both lookups remain errors for as long as the member is alone.
 */
const lacksSeed = ({ code, severity, evidence }: Problem): boolean =>
  evidence.waits !== undefined ||
  (severity === 'error' && (code === 'seed-unresolved' || code === 'seeds-failing'))

/** @internal Counts the writes that were confirmed while this member had reached none of its seeds. */
export class StrandedWrites {
  readonly #problems: () => readonly Problem[]
  #count = 0

  constructor(problems: () => readonly Problem[]) {
    this.#problems = problems
  }

  /** Records a write that was confirmed without a cluster. */
  record(): void {
    if (this.#problems().some(lacksSeed)) this.#count++
  }

  /** The error for a script that leaves now. Undefined if it has no such writes, or has reached a seed since. */
  error(): HearsayError | undefined {
    const cause = this.#count > 0 && isScript() ? this.#problems().find(lacksSeed) : undefined
    if (cause === undefined) return undefined
    const writes = this.#count === 1 ? '1 confirmed write is' : `${this.#count} confirmed writes are`
    const text = `the member has left without reaching a seed, so ${writes} lost: ${cause.message}. ${cause.remedy} ${NOT_A_SCRIPT}`
    return new HearsayError('ERR_HEARSAY_SEED', text)
  }
}
