import {
  type SimulatedTimes,
  type Simulation,
  type SimulationFigures,
  type SimulationKind,
  simulate,
} from '../tools/simulate.ts'
import { CommandFailed, UsageError } from './args.ts'
import type { Command, Context } from './command.ts'
import { CONFIG_OPTIONS, readConfig } from './config.ts'
import { formatBarChart, paint, table } from './text.ts'

const SCENARIO_KINDS: readonly SimulationKind[] = [
  'rumor',
  'broadcast',
  'query',
  'crash',
  'join',
  'partition',
]

/** For each scenario, the measurement to show as a bar chart, and the chart's title. */
const CHARTS: Readonly<Record<SimulationKind, readonly [figure: string, title: string]>> = {
  rumor: ['allMs', 'a write has reached all members after'],
  broadcast: ['allMs', 'a broadcast has reached all members after'],
  query: ['allMs', 'all members have answered after'],
  crash: ['lastDeathMs', 'the last member knows of a killed process after'],
  join: ['fullViewsMs', 'every member knows all after'],
  partition: ['equalRootsMs', 'after a partition all replicas are equal after'],
}

const isSimulatedTimes = (value: unknown): value is SimulatedTimes =>
  typeof value === 'object' && value !== null && 'median' in value

type FigureName<T = SimulationFigures[SimulationKind]> = T extends SimulatedTimes | number | null
  ? never
  : { [K in keyof T]: K | FigureName<T[K]> }[keyof T]

/** The row title of each measurement, in the order of the rows. That of a group is the prefix of its rows. */
const TITLES: Readonly<Record<FigureName, string>> = {
  halfMs: 'until half of the members have it',
  mostMs: 'until 99% of the members have it',
  allMs: 'until all members are reached',
  late: 'not on all members after 2 s',
  copies: 'copies sent per member',
  bytesPerWrite: 'bytes sent per member and update',
  datagramsPerWrite: 'datagrams sent per member and update',
  silent: 'answers missing after 2 s',
  bytesPerQuery: 'bytes sent per member and query',
  firstSuspicionMs: 'until the first suspicion',
  firstDeathMs: 'until one member declares it dead',
  lastDeathMs: 'until all members know of the death',
  falseDeaths: 'running members declared dead',
  unnoticed: 'failures that a member never detected',
  lostHost: 'lost host',
  cut: 'members split off',
  buriedMs: 'until each side declares the other dead',
  fullViewsMs: 'until all members know each other',
  equalRootsMs: 'until all replicas are equal',
  seedBytes: 'bytes sent by the seed',
  bytesPerMember: 'bytes sent per member',
  busiestMemberBytes: 'bytes sent by the busiest member to heal',
  busiestSecondBytes: 'most bytes sent by a member in one second',
  keysLost: 'keys lost',
  idle: 'idle member',
  bytesPerSecond: 'bytes sent per second',
  datagramsPerSecond: 'datagrams sent per second',
}

/** What each scenario does, and from when its times count. */
const DESCRIPTIONS: Readonly<Record<SimulationKind, string>> = {
  rumor: 'Random members write one key each. Times count from the write.',
  broadcast: 'Random members broadcast. Times count from the broadcast.',
  query: 'Random members query all members. Times count until the last answer.',
  crash: 'Processes are killed, and then whole hosts are lost. Times count from the failure.',
  join: 'All members join through the first one. Times count from the first start.',
  partition:
    'The network splits, both sides write, and it heals. Deaths count from the split, other times from the heal.',
}

const formatNumber = (value: number): string =>
  Number.isInteger(value) ? String(value) : value.toFixed(value < 10 ? 2 : 0)

/**
 * Flattens a simulation's nested measurements to rows of title and value. `prefix` is the title of the
 * enclosing object.
 */
function figureRows(figures: object, prefix = ''): [string, string][] {
  const order = Object.keys(TITLES)
  const sorted = Object.entries(figures).sort(([a], [b]) => order.indexOf(a) - order.indexOf(b))
  return sorted.flatMap(([name, value]): [string, string][] => {
    const title = prefix + TITLES[name as FigureName]
    if (isSimulatedTimes(value)) {
      const times = [value.median, value.p99, value.max].map((ms) =>
        ms === null ? 'timeout' : formatNumber(ms),
      )
      const text = `${times.join(' / ')} ms`
      return [[title, text]]
    }
    if (typeof value === 'object' && value !== null) return figureRows(value, `${title}: `)
    if (value === null) return [[title, 'not within the time limit']]
    return [[title, `${formatNumber(value as number)}${name.endsWith('Ms') ? ' ms' : ''}`]]
  })
}

/** Shows the elapsed time on a terminal, until the returned function is called. */
function showElapsedTime(text: string): () => void {
  if (process.stderr.isTTY !== true) return () => {}
  const began = performance.now()
  const write = (): void => {
    process.stderr.write(`\r${text} ${Math.round((performance.now() - began) / 1_000)} s `)
  }
  write()
  const timer = setInterval(write, 1_000)
  return () => {
    clearInterval(timer)
    process.stderr.write('\r\x1b[K')
  }
}

function printFigures({ print, colour }: Context, kind: SimulationKind, runs: readonly Simulation[]): void {
  const [first] = runs
  if (first === undefined) return
  const columns = runs.map((run) => new Map(figureRows(run.figures)))
  const rows = figureRows(first.figures).map(([name]) => [
    name,
    ...columns.map((column) => column.get(name) ?? ''),
  ])
  print(table([`${kind}, members:`, ...runs.map((run) => String(run.members))], rows, colour))
  const hasTimes = Object.values(first.figures).some(isSimulatedTimes)
  const legend = hasTimes ? '\nThree times are the median, the 99th percentile and the longest.' : ''
  print(`\n${paint(DESCRIPTIONS[kind] + legend, 'soft', colour)}\n`)
  const [figure, title] = CHARTS[kind]
  const points = runs.map((run): [string, number | null] => {
    const value = (run.figures as unknown as Record<string, unknown>)[figure]
    return [`${run.members} members`, isSimulatedTimes(value) ? value.median : (value as number | null)]
  })
  print(`\n${paint(title, 'strong', colour)}\n${formatBarChart(points, 'ms')}`)
}

const command: Command = {
  name: 'simulate',
  usage: '[SCENARIO] [--members N,N...]',
  summary: 'simulates a cluster with your options, and shows detection and replication times',
  local: true,
  details: `Scenarios: ${SCENARIO_KINDS.join(', ')}; default crash. No network is used. Simulating 1,000 members takes several seconds.`,
  options: {
    members: { value: 'N,N', help: 'cluster sizes, 2..2000; default 10,100' },
    loss: { value: 'SHARE', help: 'packet loss rate, 0..0.95; default 0' },
    delay: {
      value: 'MS',
      help: 'mean one-way delay of the network in milliseconds; default 0.3, with profile wan 40',
    },
    seed: { value: 'N', help: 'random seed; the same options give the same results; default 1' },
    ...CONFIG_OPTIONS,
  },
  arguments: [0, 1],
  async run(context) {
    const { args, words, json, printJson, signal } = context
    const kind = (words[0] ?? 'crash') as SimulationKind
    if (!SCENARIO_KINDS.includes(kind))
      throw new UsageError(`the scenario must be one of ${SCENARIO_KINDS.join(', ')}, got '${kind}'`)
    const sizes = (args.text('members') ?? '10,100').split(',').map(Number)
    if (sizes.some((size) => !Number.isInteger(size) || size < 2 || size > 2_000)) {
      throw new UsageError('--members must be whole numbers in 2..2000, separated by commas')
    }
    const delay = args.text('delay')
    const options = {
      loss: args.number('loss', 0, 0, 0.95),
      seed: args.whole('seed', 1, 0, Number.MAX_SAFE_INTEGER),
      ...(delay === undefined ? {} : { delayMs: args.number('delay', 0, 0, 10_000) }),
      config: readConfig(args),
    }
    const runs: Simulation[] = []
    for (const members of sizes) {
      const done = showElapsedTime(`simulating ${members} members`)
      try {
        runs.push(await simulate({ members, scenario: { kind }, signal, ...options }))
      } finally {
        done()
      }
    }
    if (json) printJson(runs)
    else printFigures(context, kind, runs)
    const failures = runs.flatMap((run) =>
      run.failures.map((failure) => `${run.members} members: ${failure}`),
    )
    if (failures.length > 0) throw new CommandFailed(failures.join('\n'))
  },
}

export const simulationCommands: readonly Command[] = [command]
