// `npm run test:system -- mqtt [hearsay] [redis]`: MQTT 5 sessions and wills on three aedes 2 processes, with partitions and SIGKILL.
// Prints each scenario and a score, and fails if hearsay fails a scenario that is not a known limit.
// `redis` needs `redis-server`, and downloads its two packages from npm.
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { AedesOptions } from 'aedes'
import { ROOT } from '../../../scripts/build/tools.mjs'
import { REDIS_SERVER } from '../../support/redis.ts'
import { installOnce } from '../deployed/project.mjs'
import { type Brokers, startOnHearsay, startOnRedis } from './brokers.ts'
import {
  FAST_HEARTBEAT_MS,
  KNOWN_LIMITS,
  play,
  type Scenario,
  WITH_CRASH,
  WITH_ORPHANED_WILL,
  WITH_PARTITION,
  WITHOUT_FAULTS,
} from './scenarios.ts'

type Start = (options?: AedesOptions) => Promise<Brokers>

const REDIS_PACKAGES = ['aedes-persistence-redis@12.0.1', 'mqemitter-redis@8.0.0']
const SCENARIO_TIMEOUT_MS = 90_000

const BACKENDS: Record<string, () => Promise<Start>> = {
  hearsay: async () => startOnHearsay,
  async redis() {
    if (REDIS_SERVER === undefined) throw new Error('redis-server is not installed')
    const directory = join(ROOT, '.cache/mqtt-redis')
    await installOnce(directory, REDIS_PACKAGES, [])
    return (options) => startOnRedis(join(directory, 'package.json'), options)
  },
}

/** Prints a scenario's result, and returns whether it passed. */
async function judge(brokers: Brokers, entry: [string, Scenario]): Promise<boolean> {
  const failure = await Promise.race([
    play(brokers, entry).catch((error: Error) => error.message.split('\n')[0]),
    sleep(SCENARIO_TIMEOUT_MS, 'it did not finish', { ref: false }),
  ])
  console.log(failure === undefined ? `  pass  ${entry[0]}` : `  FAIL  ${entry[0]}: ${failure}`)
  return failure === undefined
}

async function judgeTogether(start: Start, scenarios: Record<string, Scenario>): Promise<boolean[]> {
  await using brokers = await start()
  return await Promise.all(Object.entries(scenarios).map((entry) => judge(brokers, entry)))
}

async function judgeApart(
  start: Start,
  scenarios: Record<string, Scenario>,
  options?: AedesOptions,
): Promise<boolean[]> {
  const results: boolean[] = []
  for (const entry of Object.entries(scenarios)) {
    await using brokers = await start(options)
    results.push(await judge(brokers, entry))
  }
  return results
}

const scoreOf = (results: boolean[]): string => `${results.filter(Boolean).length} of ${results.length}`

for (const name of process.argv.length > 2 ? process.argv.slice(2) : Object.keys(BACKENDS)) {
  const start = await BACKENDS[name]?.()
  if (start === undefined) throw new Error(`there is no backend '${name}': use hearsay or redis`)
  const fast = { heartbeatInterval: FAST_HEARTBEAT_MS }
  console.log(name)
  const results = [
    ...(await judgeTogether(start, WITHOUT_FAULTS)),
    ...(await judgeApart(start, { ...WITH_PARTITION, ...WITH_CRASH })),
    ...(await judgeApart(start, WITH_ORPHANED_WILL, fast)),
  ]
  console.log(`${name}, known limits`)
  const limits = await judgeApart(start, KNOWN_LIMITS, fast)
  console.log(`${name} passes ${scoreOf(results)} scenarios, and ${scoreOf(limits)} known limits\n`)
  if (name === 'hearsay' && results.includes(false)) process.exitCode = 1
}
