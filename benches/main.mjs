// Runs all criterion benches of the workspace, then all benny files of benches/. Arguments select those whose names contain one of them.

import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { must, ROOT, run, tools } from '../scripts/build/tools.mjs'
import { setUp, text } from './runner.mjs'

const { positionals: wanted } = await setUp({}, text)
const picked = (name) => wanted.length === 0 || wanted.some((word) => name.includes(word))

let code = 0

const metadata = await must([
  ...tools.cargo,
  'metadata',
  '--format-version=1',
  '--no-deps',
  '--locked',
  '--quiet',
])
for (const { name, targets } of JSON.parse(metadata).packages) {
  for (const target of targets) {
    if (!target.kind.includes('bench') || !picked(target.name)) continue
    const done = await run([...tools.cargo, 'bench', '--locked', '-p', name, '--bench', target.name])
    code ||= done.code
  }
}
for (const file of readdirSync(join(ROOT, 'benches')).sort()) {
  if (!/\.bench\.(ts|mjs)$/.test(file) || !picked(file)) continue
  const done = await run([...tools.ts, join('benches', file)])
  code ||= done.code
}
process.exitCode = code
