// Simulates writes in each gossip style and cluster size, prints the figures, and draws docs/images/rounds.svg and
// docs/images/modes.svg.
//
//   npm run bench -- modes [--built]
import { writeFileSync } from 'node:fs'
import { type ClusterOptions, type SimulatedSpread, simulate } from '../../ts/index.ts'
import { setUp, startTable } from '../runner.mjs'
import { type Panel, plot, type Series } from './plot.ts'
import { publishedRounds, type Style } from './published.ts'

type Gossip = NonNullable<ClusterOptions['gossip']>

const SIZES = [4, 16, 64, 250, 1_000]
const ROUND_MS = 200
const COLORS = { blue: '#0072b2', orange: '#d55e00', green: '#009e73', pink: '#cc79a7', black: '#1f2933' }
/** As in the papers: one contact in each round, and a rumor that stays hot until all members have it. */
const PURE_ROUNDS: Gossip = {
  fanout: 1,
  intervalMs: ROUND_MS,
  rumor: { feedback: false, loss: 'counter', k: 40 },
}
const STYLES: { style: Style; color: string }[] = [
  { style: 'push', color: COLORS.orange },
  { style: 'pull', color: COLORS.pink },
  { style: 'push-pull', color: COLORS.blue },
]
/** The styles as they are deployed: with the default fanout, and with the flush if they have one. */
const DEPLOYED: (Series & { gossip: Gossip })[] = [
  { name: 'tree (default)', gossip: { style: 'tree' }, color: COLORS.black },
  {
    name: 'push-pull with flush',
    gossip: { style: 'push-pull', flush: true, rumor: { feedback: true, loss: 'counter', k: 2 } },
    color: COLORS.blue,
  },
  { name: 'push with flush', gossip: { style: 'push', flush: true }, color: COLORS.orange, dashes: '8 5' },
  { name: 'lazy-push', gossip: { style: 'lazy-push' }, color: COLORS.green, dashes: '2 4' },
  { name: 'pull', gossip: { style: 'pull' }, color: COLORS.pink, dashes: '14 5' },
]

async function spread(config: ClusterOptions, members: number, writes: number): Promise<SimulatedSpread> {
  const { figures, failures } = await simulate({ members, scenario: { kind: 'rumor', writes }, config })
  if (failures.length > 0)
    throw new Error(`${JSON.stringify(config)}, ${members} members: ${failures.join('; ')}`)
  return figures
}

function draw(file: string, series: readonly Series[], panels: Panel[]): void {
  writeFileSync(new URL(`../../docs/images/${file}`, import.meta.url), plot(series, SIZES, panels))
}

/** Large clusters take long to simulate, so they get fewer writes. */
const writesAt = (members: number): number => Math.min(40, Math.max(12, Math.round(5_000 / members)))

/** Returns the mean rounds until all members have a write. Anti-entropy is too slow to help. */
async function measuredRounds(style: Style, members: number): Promise<number> {
  const config = { gossip: { ...PURE_ROUNDS, style }, antiEntropy: { settleMs: 60_000 } }
  const { allMs } = await spread(config, members, writesAt(members))
  // The papers count the last round as a whole one, which adds half a round on average.
  return (allMs.mean ?? Number.NaN) / ROUND_MS + 0.5
}

async function compareRounds(): Promise<void> {
  const printRow = startTable('style', 'members', 'measured rounds', 'published rounds')
  const series: Series[] = []
  const lines: number[][] = []
  for (const { style, color } of STYLES) {
    const measured: number[] = []
    const published: number[] = []
    for (const members of SIZES) {
      const rounds = [await measuredRounds(style, members), publishedRounds(style, members)] as const
      printRow(style, members, ...rounds.map((figure) => figure.toFixed(1)))
      measured.push(rounds[0])
      published.push(rounds[1])
    }
    series.push({ name: `${style}, hearsay`, color }, { name: `${style}, published`, color, dashes: '4 4' })
    lines.push(measured, published)
  }
  draw('rounds.svg', series, [{ title: 'Rounds until all members have a write', lines }])
}

async function compareTraffic(): Promise<void> {
  const printRow = startTable('style', 'members', 'ms on a LAN', 'bytes per write', 'idle bytes per second')
  const results: SimulatedSpread[][] = []
  for (const { name, gossip } of DEPLOYED) {
    const bySize: SimulatedSpread[] = []
    for (const members of SIZES) {
      const result = await spread({ gossip }, members, 9)
      const figures = [result.allMs.median ?? Number.NaN, result.bytesPerWrite, result.idle.bytesPerSecond]
      printRow(name, members, ...figures.map((figure) => figure.toFixed(1)))
      bySize.push(result)
    }
    results.push(bySize)
  }
  const linesOf = (figure: (result: SimulatedSpread) => number): number[][] =>
    results.map((bySize) => bySize.map(figure))
  draw('modes.svg', DEPLOYED, [
    { title: 'Bytes per member and write', lines: linesOf((result) => result.bytesPerWrite) },
    { title: 'Idle bytes per member and second', lines: linesOf((result) => result.idle.bytesPerSecond) },
  ])
}

await setUp({})
await compareRounds()
await compareTraffic()
