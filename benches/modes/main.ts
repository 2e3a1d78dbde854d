// Simulates writes in each gossip mode and cluster size, prints the figures, and draws docs/images/rounds.svg and
// docs/images/modes.svg.
//
//   npm run bench -- modes [--built]
import { writeFileSync } from 'node:fs'
import { type SimulatedSpread, simulate } from '../../ts/index.js'
import { setUp, startTable } from '../runner.mjs'
import { type Panel, plot } from './plot.js'

const MODES = ['push-pull', 'push', 'pull', 'pull-only'] as const
const SIZES = [4, 16, 64, 250, 1_000]
/** The default `gossip.intervalMs`. As the network delay, it makes each message take one round. */
const ROUND_MS = 200
const LAN_DELAY_MS = 0.3

type Mode = (typeof MODES)[number]
type Row = { mode: Mode; rounds: number; lanMs: number; writeBytes: number; idleBytes: number }

async function spread(mode: Mode, members: number, delayMs: number): Promise<SimulatedSpread> {
  const { figures, failures } = await simulate({
    members,
    delayMs,
    scenario: { kind: 'rumor', writes: 9 },
    config: { gossip: { mode } },
  })
  if (failures.length > 0) throw new Error(`${mode} with ${members} members: ${failures.join('; ')}`)
  return figures
}

await setUp({})
const printRow = startTable(
  'mode',
  'members',
  'rounds',
  'ms on a LAN',
  'bytes per write',
  'idle bytes per second',
)
const rows: Row[] = []
for (const mode of MODES) {
  for (const members of SIZES) {
    const slow = await spread(mode, members, ROUND_MS)
    const lan = await spread(mode, members, LAN_DELAY_MS)
    const figures = {
      rounds: (slow.allMs.median ?? Number.NaN) / ROUND_MS,
      lanMs: lan.allMs.median ?? Number.NaN,
      writeBytes: lan.bytesPerWrite,
      idleBytes: lan.idle.bytesPerSecond,
    }
    printRow(mode, members, ...Object.values(figures).map((figure) => figure.toFixed(1)))
    rows.push({ mode, ...figures })
  }
}

const linesOf = (figure: Exclude<keyof Row, 'mode'>): number[][] =>
  MODES.map((mode) => rows.filter((row) => row.mode === mode).map((row) => row[figure]))
const draw = (file: string, names: readonly string[], panels: Panel[]): void =>
  writeFileSync(new URL(`../../docs/images/${file}`, import.meta.url), plot(names, SIZES, panels))

draw(
  'rounds.svg',
  [...MODES, 'log₂ N'],
  [{ title: 'Rounds until all members have a write', lines: [...linesOf('rounds'), SIZES.map(Math.log2)] }],
)
draw('modes.svg', MODES, [
  { title: 'Bytes per member and write', lines: linesOf('writeBytes') },
  { title: 'Idle bytes per member and second', lines: linesOf('idleBytes') },
])
