import type { ChildProcess } from 'node:child_process'
import { createRequire } from 'node:module'
import { fileURLToPath } from 'node:url'
import test, { type ExecutionContext } from 'ava'
import cron, { type ScheduledTask, type TaskFn } from 'node-cron'
import type { Cluster } from '../../ts/index.ts'
import { type RunCoordinator, runCoordinator } from '../../ts/integrations/node-cron.ts'
import { gate } from '../support/gate.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const TASK_FILE = fileURLToPath(new URL('./node-cron-background.task.mjs', import.meta.url))
const timeoutMs = 600_000
const options = { noOverlap: true, timeoutMs }
const ignore = (): void => {}

const processOf = (task: ScheduledTask): ChildProcess | undefined =>
  (task as { forkProcess?: ChildProcess }).forkProcess

/** Schedules a distributed task for every second. */
function schedule(
  t: ExecutionContext,
  name: string,
  work: TaskFn | string,
  runCoordinator: RunCoordinator,
  build = cron,
): ScheduledTask {
  const task = build.schedule('* * * * * *', work, {
    name,
    runCoordinator,
    distributed: true,
    startTimeout: timeoutMs,
    missedExecutionTolerance: timeoutMs,
    logger: { info: ignore, warn: ignore, error: ignore, debug: ignore },
  })
  t.teardown(() => void (processOf(task)?.kill() ?? task.destroy()))
  return task
}

/** Passes only the first run to `coordinator`, and holds its answer back until `delivery` resolves. */
function firstRunOnly(
  coordinator: RunCoordinator,
  delivery?: Promise<void>,
): RunCoordinator & { key?: string; answer?: Promise<boolean> } {
  return {
    onComplete: coordinator.onComplete,
    async shouldRun(key, ttlMs) {
      if (this.key !== undefined) return false
      this.key = key
      this.answer = coordinator.shouldRun(key, ttlMs)
      await delivery
      return this.answer
    },
  }
}

/** Resolves when node-cron has skipped the first run. */
function firstSkip(task: ScheduledTask, first: { key?: string }): Promise<void> {
  return new Promise((resolve) =>
    task.on('execution:skipped', ({ date }) => {
      if (first.key?.endsWith(date.toISOString())) resolve()
    }),
  )
}

const isLocked = (cluster: Cluster, name: string): Promise<boolean> =>
  cluster
    .namespace('node-cron')
    .lock(name, () => false, { timeoutMs: 0 })
    .catch(() => true)

test('a slow choice skips a background run with a warning, and only delays an inline run', async (t) => {
  const warnings: { run?: string }[] = []
  const logger = { warn: (fields: object) => warnings.push(fields) }
  await using tc = await createSteadyCluster(1, { locks: { bootstrap: 'manual' }, logger })
  const [a] = tc.running as [Cluster]
  const coordinator = runCoordinator(a, options)
  const [inline, background] = [firstRunOnly(coordinator), firstRunOnly(coordinator)]
  const [started, finish] = [gate(), gate()]
  const work = (): Promise<void> => {
    started.open()
    return finish.opened
  }
  schedule(t, 'inline', work, inline)
  // The inline run is due first, so it waits for longer than the background run.
  await until(() => inline.key)
  await firstSkip(schedule(t, 'slow', TASK_FILE, background), background)
  await a.bootstrapLocks({ timeoutMs })

  t.false(await background.answer)
  t.true(await coordinator.shouldRun(`slow:${new Date(0).toISOString()}`, 0))
  await started.opened
  t.true(await isLocked(a, 'inline'))
  finish.open()
  await until(async () => !(await isLocked(a, 'inline')))
  t.deepEqual(
    warnings.flatMap(({ run }) => run ?? []),
    [background.key],
  )
})

for (const [format, build] of [
  ['an ES module', cron],
  ['CommonJS', createRequire(import.meta.url)('node-cron') as typeof cron],
] as const) {
  test(`an answer that reaches a background task too late frees the lock, with node-cron as ${format}`, async (t) => {
    const warnings: { run?: string }[] = []
    await using tc = await createSteadyCluster(1, { logger: { warn: (fields) => warnings.push(fields) } })
    const [a] = tc.running as [Cluster]
    await a.lock('first', ignore)
    const delivery = gate()
    const late = firstRunOnly(runCoordinator(a, options), delivery.opened)
    await firstSkip(schedule(t, format, TASK_FILE, late, build), late)
    delivery.open()
    await late.answer
    await until(async () => !(await isLocked(a, format)))
    t.is(warnings.filter(({ run }) => run === late.key).length, 1)
    await a.shutdown({ delayMs: 0, timeoutMs })
  })
}

for (const signal of ['SIGKILL', 'SIGTERM'] as const) {
  test(`a background run keeps its lock while later runs are skipped, until ${signal}`, async (t) => {
    await using tc = await createSteadyCluster(1, { logger: {} })
    const [a] = tc.running as [Cluster]
    const task = schedule(t, signal, TASK_FILE, runCoordinator(a, options))
    let [starts, skips] = [0, 0]
    task.on('execution:started', () => void starts++)
    task.on('execution:skipped', () => {
      skips += starts
    })
    await until(() => skips >= 2)
    t.true(await isLocked(a, signal))
    t.is(starts, 1)
    processOf(task)?.kill(signal)
    await until(async () => !(await isLocked(a, signal)))
    await a.shutdown({ delayMs: 0, timeoutMs })
  })
}
