import { type Check, integer, number, object, oneOf, wrong } from '../common/check.ts'
import { signal } from '../common/wait.ts'
import type { SimulationSettings, StartOptions } from '../native.ts'
import { nativeOptions } from '../options/addon.ts'
import { checkClusterOptions } from '../options/check.ts'
import type { ClusterOptions } from '../options/options.ts'

// Validation of the options of `simulate`.

const numberUpTo = (max: number): Check<number> =>
  number(`a number in 0..${max}`, (value) => value >= 0 && value <= max)
const smallerShare = number('a number over 0, at most 0.5', (value) => value > 0 && value <= 0.5)

const kind = oneOf('rumor', 'broadcast', 'query', 'crash', 'join', 'partition')
const repetitionCount = integer(1, 1_000)
const bytes = integer(1, 1_048_576)

/** The options of each kind of scenario. */
const scenarioValidators = {
  rumor: object({ kind, writes: repetitionCount, valueBytes: bytes }),
  broadcast: object({ kind, broadcasts: repetitionCount, payloadBytes: bytes }),
  query: object({ kind, queries: repetitionCount }),
  crash: object({ kind, crashes: repetitionCount }),
  join: object({ kind, withinMs: integer(1, 600_000) }),
  partition: object({ kind, lastsMs: integer(1, 3_600_000), share: smallerShare, keys: integer(0, 10_000) }),
}

type Scenario = Pick<SimulationSettings, 'kind' | 'count' | 'bytes' | 'lastsMs' | 'share'>

/** Validates a scenario, and maps its options to the addon's generic names. */
const scenario: Check<Scenario> = (value, path) => {
  if (typeof value !== 'object' || value === null) throw wrong(path, 'an object with a kind', value)
  const name = kind((value as { kind?: unknown }).kind, `${path}.kind`)
  const checked = scenarioValidators[name](value, path) as Record<string, number | undefined>
  const { writes, broadcasts, queries, crashes, keys } = checked
  const defaultCount = { crash: 5, partition: 50 }[name as string] ?? 20
  return {
    kind: name,
    count: writes ?? broadcasts ?? queries ?? crashes ?? keys ?? defaultCount,
    bytes: checked.valueBytes ?? checked.payloadBytes ?? 64,
    lastsMs: checked.withinMs ?? checked.lastsMs ?? (name === 'join' ? 2_000 : 60_000),
    share: checked.share ?? 0.5,
  }
}

const simulationOptions = object({
  members: integer(2, 2_000),
  seed: integer(0),
  loss: numberUpTo(0.95),
  duplicate: numberUpTo(0.95),
  reorder: numberUpTo(0.95),
  delayMs: numberUpTo(10_000),
  scenario,
  config: (value, path) => checkClusterOptions(value as ClusterOptions, path),
  signal,
})

/**
 * Validates the options of `simulate`. `config` is validated as by `Cluster.start`, with `config.` prefixed
 * to paths in errors.
 */
export function checkSimulation(options: unknown): {
  start: StartOptions
  settings: SimulationSettings
  signal: AbortSignal | undefined
} {
  const checked = simulationOptions(options, '')
  if (checked.members === undefined) throw wrong('members', 'an integer in 2..2000', undefined)
  if (checked.scenario === undefined) throw wrong('scenario', 'an object with a kind', undefined)
  const { config = checkClusterOptions({}), members, scenario, signal, ...rest } = checked
  const defaults = {
    seed: 1,
    loss: 0,
    duplicate: 0,
    reorder: 0,
    delayMs: config.profile === 'wan' ? 40 : 0.3,
  }
  return { start: nativeOptions(config), settings: { ...defaults, ...rest, ...scenario, members }, signal }
}
