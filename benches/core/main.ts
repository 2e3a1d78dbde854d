// Prints the throughput of the UDP loop, the Merkle tree, phi and the local state, each beside its limit.
//
//   npm run bench -- core [--only udp,merkle,phi,state] [--beside DIRECTORY] [--built]
//
// `--beside` names another built clone or installed package, and adds this build's time as a fraction of its time.
//
// The UDP row counts per second of CPU time while 64 peers send pings. The other rows use the JavaScript API with
// values of 100 bytes, so they include the call into the addon.
import { createRequire } from 'node:module'
import { join, resolve } from 'node:path'
import { ROOT } from '../../scripts/build/tools.mjs'
import { setUp, someOf, startTable, text } from '../runner.mjs'
import type { Library, Row } from './measure.ts'
import { merkleRows } from './merkle.ts'
import { phiRows } from './phi.ts'
import { stateRows } from './state.ts'
import { udpRows } from './udp.ts'

const PARTS: Readonly<Record<string, (libraries: readonly Library[]) => Promise<Row[]>>> = {
  udp: udpRows,
  merkle: merkleRows,
  phi: phiRows,
  state: stateRows,
}

const { options } = await setUp({ only: someOf(Object.keys(PARTS)), beside: text })
const directories = options.beside === undefined ? [ROOT] : [ROOT, resolve(options.beside)]
const require = createRequire(import.meta.url)
const libraries: Library[] = directories.map((directory) => require(join(directory, 'dist/index.cjs')))

const rows: Row[] = []
for (const [name, measure] of Object.entries(PARTS)) {
  if (options.only?.includes(name) !== false) rows.push(...(await measure(libraries)))
}

const round = (value: number, digits = 3): string => Number(value.toPrecision(digits)).toLocaleString('en-US')
const besideHeading = libraries.length > 1 ? ["time, as a fraction of the other build's"] : []
console.log()
const print = startTable('per second', 'hearsay', 'compared with', 'its rate', 'time ratio', ...besideHeading)
for (const { title, rates, limit, limitRate } of rows) {
  const [ours = 0, theirs] = rates
  const beside = besideHeading.map(() => (theirs === undefined ? '' : round(theirs / ours, 2)))
  print(title, round(ours), limit, round(limitRate), round(limitRate / ours, 2), ...beside)
}
