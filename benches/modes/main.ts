// Simulates writes in each gossip mode and cluster size, prints the figures, and draws docs/images/modes.svg.
//
//   npm run bench:modes -- [--built]
import { writeFileSync } from 'node:fs'
import { type SimulatedSpread, simulate } from '../../ts/index.js'
import { setUp, startTable } from '../runner.mjs'
import { plot } from './plot.js'

const MODES = ['push-pull', 'push', 'pull', 'pull-only'] as const
const SIZES = [5, 25, 125]
const MEASURES: [title: string, read: (figures: SimulatedSpread) => number][] = [
  ['Median ms until all have a write', (figures) => figures.allMs.median ?? Number.NaN],
  ['Bytes per member and write', (figures) => figures.bytesPerWrite],
  ['Idle bytes per member and second', (figures) => figures.idle.bytesPerSecond],
]

await setUp({})
const printRow = startTable('mode', 'members', ...MEASURES.map(([title]) => title))
const results: SimulatedSpread[][] = []
for (const mode of MODES) {
  const bySize = []
  for (const members of SIZES) {
    const { figures, failures } = await simulate({
      members,
      scenario: { kind: 'rumor', writes: 10 },
      config: { gossip: { mode } },
    })
    if (failures.length > 0) throw new Error(`${mode} with ${members} members: ${failures.join('; ')}`)
    printRow(mode, members, ...MEASURES.map(([, read]) => read(figures).toFixed(1)))
    bySize.push(figures)
  }
  results.push(bySize)
}
const panels = MEASURES.map(([title, read]) => ({ title, lines: results.map((bySize) => bySize.map(read)) }))
writeFileSync(new URL('../../docs/images/modes.svg', import.meta.url), plot(MODES, SIZES, panels))
