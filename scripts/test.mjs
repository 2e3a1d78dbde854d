// Runs one tier of tests and checks, continues after a failure, and counts the results. The last line is
// `N passed, N failed, N skipped`; the exit code is 1 if anything failed. `--help` lists the tiers and their parts.
import { readFileSync, writeFileSync } from 'node:fs'
import { parseArgs } from 'node:util'
import { TIERS } from './test/parts.mjs'
import { report } from './test/report.mjs'
import { row, runParts } from './test/run-parts.mjs'

const describe = ({ command, stages }) =>
  [
    command,
    ...stages.flatMap(Object.entries).map(([name, { summary }]) => `  ${name.padEnd(10)} ${summary}`),
  ].join('\n')

const USAGE = `${Object.values(TIERS).map(describe).join('\n\n')}

Options, after \`--\`:
  --only PART[,PART]...  runs only these parts
  --save FILE            writes the results to a file, with the time of every test file
  --since COMMIT         skips the Rust parts of the full tier if their files are as in that commit
  --after FILE           takes the results that a file has, and runs only the other parts

The last line is \`N passed, N failed, N skipped\`. One file or title: npm run test:ts -- __test__/coordination/ring.spec.ts -m 'title*'
`

/** The results that `--save` wrote. */
function savedRows(file) {
  try {
    return JSON.parse(readFileSync(file, 'utf8'))
  } catch (error) {
    process.stderr.write(`there are no results in ${file}: ${error.message}\n`)
    return [row('saved', { failed: 1 })]
  }
}

/** The parsed command line; undefined if there is nothing to run. */
function parse() {
  try {
    const { values } = parseArgs({
      options: {
        tier: { type: 'string', default: 'quick' },
        only: { type: 'string', multiple: true },
        save: { type: 'string' },
        since: { type: 'string' },
        after: { type: 'string' },
        help: { type: 'boolean', short: 'h' },
      },
    })
    if (values.help) {
      process.stdout.write(USAGE)
      return undefined
    }
    if (!Object.hasOwn(TIERS, values.tier)) throw new Error(`there is no tier '${values.tier}'`)
    const tier = TIERS[values.tier]
    const names = tier.stages.flatMap(Object.keys)
    const only = values.only?.flatMap((list) => list.split(',')) ?? names
    const unknown = only.find((name) => !names.includes(name))
    if (unknown !== undefined) throw new Error(`there is no part '${unknown}' in ${tier.command}`)
    return { ...values, tier, only }
  } catch (error) {
    process.stderr.write(`${error.message}\n\n${USAGE}`)
    process.exitCode = 2
    return undefined
  }
}

const options = parse()
if (options !== undefined) {
  const { tier, only, save, since, after } = options
  const rows = after === undefined ? [] : savedRows(after)
  const isDue = ([name]) => only.includes(name) && !rows.some((done) => done.name === name)
  for (const stage of tier.stages) rows.push(...(await runParts(Object.entries(stage).filter(isDue), since)))
  if (save !== undefined) writeFileSync(save, JSON.stringify(rows))
  process.exitCode = report(rows) ? 0 : 1
}
