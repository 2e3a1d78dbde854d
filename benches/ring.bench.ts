// Compares `assign` with `owner`: its CPU time, how even its shares are, and how many keys a change moves.
import { HashRing } from '../ts/index.ts'
import { startTable } from './runner.mjs'

type Divide = (ring: HashRing, keys: string[]) => Map<string, string>

const TURNS = 9
/** Each sample divides this many keys, so that a short list pays for its garbage collection too. */
const KEYS_PER_SAMPLE = 1_000_000
const TRIALS = 200

const byAssign: Divide = (ring, keys) => ring.assign(keys)
const byOwner: Divide = (ring, keys) => {
  const owners = new Map<string, string>()
  for (const key of keys) owners.set(key, ring.owner(key) as string)
  return owners
}

const listOf = (count: number, prefix: string): string[] =>
  Array.from({ length: count }, (_, i) => `${prefix}${i}`)
const ringOf = (names: string[], weightOf: (index: number) => number = () => 1): HashRing =>
  new HashRing(names.map((name, index) => ({ name, weight: weightOf(index) })))
const median = (values: number[]): number => values.sort((a, b) => a - b)[values.length >> 1] as number
const format = (count: number): string => count.toLocaleString('en-US')

/** The CPU time of one call, in milliseconds. */
function sampleCpuMs(divide: Divide, ring: HashRing, keys: string[]): number {
  const calls = KEYS_PER_SAMPLE / keys.length
  const before = process.cpuUsage()
  for (let call = 0; call < calls; call++) divide(ring, keys)
  const { user, system } = process.cpuUsage(before)
  return (user + system) / 1_000 / calls
}

function printCosts(): void {
  const [few, many] = [listOf(10_000, 'key:'), listOf(100_000, 'key:')]
  const most = listOf(1_000_000, 'key:')
  const row = startTable(
    'members',
    'keys',
    '`assign`, ms',
    'times a map from `owner`',
    'times a tenth of the keys',
    'the same for `owner`',
  )
  const even = ringOf(listOf(100, 'member-'))
  const uneven = ringOf(listOf(1_000, 'member-'), (index) => (index % 100 === 0 ? 1_000 : 0.001))
  for (const [members, ring, tenth, keys] of [
    ['100', even, few, many],
    ['100', even, many, most],
    ['1,000', ringOf(listOf(1_000, 'member-')), few, many],
    ['1,000, weights 0.001 and 1,000', uneven, few, many],
  ] as const) {
    // The samples of a turn are adjacent, so that a change in the machine's load cancels out in their ratios.
    const turns = Array.from({ length: TURNS }, () => ({
      assign: sampleCpuMs(byAssign, ring, keys),
      owner: sampleCpuMs(byOwner, ring, keys),
      assignTenth: sampleCpuMs(byAssign, ring, tenth),
      ownerTenth: sampleCpuMs(byOwner, ring, tenth),
    }))
    const figures = [
      turns.map(({ assign }) => assign),
      turns.map(({ assign, owner }) => assign / owner),
      turns.map(({ assign, assignTenth }) => assign / assignTenth),
      turns.map(({ owner, ownerTenth }) => owner / ownerTenth),
    ]
    row(members, format(keys.length), ...figures.map((values) => median(values).toFixed(1)))
  }
}

/** The busiest member's keys as a multiple of a fair share, and the moved keys as a multiple of the minimum. */
function measureBalance(divide: Divide, keys: string[], names: string[]): number[] {
  const before = divide(ringOf(names), keys)
  const movedWith = (others: string[]): number =>
    [...divide(ringOf(others), keys)].filter(([key, name]) => before.get(key) !== name).length
  const loads = new Map<string, number>()
  for (const name of before.values()) loads.set(name, (loads.get(name) ?? 0) + 1)
  const fair = keys.length / names.length
  return [
    Math.max(...loads.values()) / fair,
    movedWith([...names, `${names[0]}/joiner`]) / (keys.length / (names.length + 1)),
    movedWith(names.slice(1)) / fair,
  ]
}

function printBalance(): void {
  const row = startTable('keys', 'members', 'method', 'busiest member', 'moved by a join', 'moved by a leave')
  for (const [keyCount, memberCount] of [
    [12, 4],
    [64, 8],
    [256, 16],
    [1_000, 30],
    [10_000, 100],
  ] as const) {
    for (const [method, divide] of Object.entries({ owner: byOwner, assign: byAssign })) {
      const trials = Array.from({ length: TRIALS }, (_, trial) =>
        measureBalance(divide, listOf(keyCount, `${trial}/key:`), listOf(memberCount, `${trial}/member-`)),
      )
      const mean = (column: number): string =>
        (trials.reduce((sum, trial) => sum + (trial[column] as number), 0) / TRIALS).toFixed(2)
      row(format(keyCount), memberCount, `\`${method}\``, mean(0), mean(1), mean(2))
    }
  }
}

printCosts()
console.log()
printBalance()
