// `npm run bench -- NAME [OPTION...]` runs one benchmark. Without a name, it lists them.
import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { must, run, tools } from '../scripts/build/tools.mjs'
import { setUp } from './runner.mjs'

type Command = string[]

const HERE = import.meta.dirname
const entries = readdirSync(HERE).sort()

const commandOf = (file: string): Command => [process.execPath, join(HERE, file)]

/** The directories with a program, which parses its own options and builds the library. */
const programs = new Map<string, Command>()
for (const name of entries) {
  const main = ['main.ts', 'main.mjs']
    .map((file) => join(name, file))
    .find((file) => existsSync(join(HERE, file)))
  if (main !== undefined) programs.set(name, commandOf(main))
}

/** Lists the criterion benchmarks of the workspace, and the `*.bench.*` files of this directory. */
async function listMicrobenchmarks(): Promise<Map<string, Command>> {
  const found = new Map<string, Command>()
  const metadata = await must([
    ...tools.cargo,
    'metadata',
    '--format-version=1',
    '--no-deps',
    '--locked',
    '--quiet',
  ])
  for (const { name: crate, targets } of JSON.parse(metadata).packages)
    for (const { name, kind } of targets)
      if (kind.includes('bench'))
        found.set(name, [...tools.cargo, 'bench', '--locked', '-p', crate, '--bench', name])
  for (const file of entries) {
    const name = /^(.*)\.bench\.(ts|mjs)$/.exec(file)?.[1]
    if (name !== undefined) found.set(name, commandOf(file))
  }
  return found
}

/** Returns the exit code. */
async function runBenchmark(wanted: string): Promise<number> {
  const program = programs.get(wanted)
  if (program !== undefined) return (await run([...program, ...process.argv.slice(2)])).code

  const micro = await listMicrobenchmarks()
  const selected = [...micro].filter(([name]) => wanted === 'micro' || wanted === name)
  if (selected.length === 0) {
    const isUnknown = wanted !== '--help'
    if (isUnknown) console.error(`there is no benchmark '${wanted}'`)
    console.log(`usage: npm run bench -- NAME [OPTION...]

workloads:       ${[...programs.keys()].join(', ')}
microbenchmarks: ${[...micro.keys()].join(', ')}; micro runs all of them

Each accepts --built, which skips the build of the library.`)
    return isUnknown ? 2 : 0
  }
  await setUp({})
  let exitCode = 0
  for (const [, command] of selected) {
    const { code } = await run(command)
    exitCode ||= code
  }
  return exitCode
}

// The name is removed, because `setUp` parses the remaining arguments.
const [wanted = '--help'] = process.argv.splice(2, 1)
process.exitCode = await runBenchmark(wanted)
