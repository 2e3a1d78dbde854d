// `npm run test:package -- toolchains [NAME... --built --as ALIAS]`: installs the packed library into a project for each
// common tool, with the tool's default settings, and runs it. `--built` skips the build of the library. Tools
// are fetched from npm once, into .cache/toolchains. With `--as`, the library is published in a scope, and
// imported by that alias. One line per case; the last is `N passed, N failed`.
import { cpSync, existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { delimiter, dirname, join } from 'node:path'
import { parseArgs } from 'node:util'
import { setup } from '../../../scripts/build/setup.mjs'
import { installPackages, ROOT, run, tally, temporary, tools } from '../../../scripts/build/tools.mjs'
import { install } from '../packed.mjs'
import { CASES } from './cases.mjs'

const CACHE = join(ROOT, '.cache', 'toolchains')
const WITHIN_S = 600

/** Installs these packages, and returns the folder that has them in its `node_modules`. */
async function toolsOf(name, packages) {
  const folder = join(CACHE, name, packages.join(' ').replaceAll(/[^\w.@-]+/g, '+'))
  if (existsSync(join(folder, 'whole'))) return folder
  rmSync(dirname(folder), { recursive: true, force: true })
  await installPackages(folder, packages)
  writeFileSync(join(folder, 'whole'), '')
  return folder
}

/**
 * Copies what `npm install hearsay` has installed to the tools, and replaces what an earlier run has copied.
 */
function putLibrary(app, project) {
  const [from, to] = [app, project].map((folder) => join(folder, 'node_modules'))
  for (const name of readdirSync(to)) {
    if (/^@?hearsay/.test(name) || name === alias) rmSync(join(to, name), { recursive: true })
  }
  for (const name of readdirSync(from)) {
    if (!name.startsWith('.')) cpSync(join(from, name), join(to, name), { recursive: true })
  }
}

/**
 * Adapts the command line of a case to this platform. Only Linux gets a time limit: macOS has no `timeout`,
 * and on Windows it is a different program.
 *
 * @param {string[]} line
 */
function forPlatform(line) {
  if (process.platform === 'linux') return ['timeout', String(WITHIN_S), ...line]
  if (process.platform !== 'win32' || line[0] === 'node') return line
  // On Windows, npm and the installed tools are batch files, which need a shell. `npm exec` quotes the
  // arguments for it.
  return line[0] === 'npm' ? [...tools.npm, ...line.slice(1)] : [...tools.npm, 'exec', '--no', '--', ...line]
}

/** Replaces the library's name in imports and in the settings of tools. */
const renamed = (text, name) =>
  text
    .replaceAll(/(?<='|'commonjs |--external:)hearsay(?=['/]|$)/g, name)
    .replace('{ hearsay:', `{ '${name}':`)

/** Runs the commands of a case. Throws if one fails or says something else. */
async function attempt(project, { files, runs }, importedAs) {
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(project, name)), { recursive: true })
    writeFileSync(join(project, name), renamed(text, importedAs))
  }
  const PATH = [join(project, 'node_modules', '.bin'), dirname(process.execPath), process.env.PATH].join(
    delimiter,
  )
  for (const { line, says, env } of runs) {
    const { code, output } = await run(forPlatform(line.map((word) => renamed(word, importedAs))), {
      cwd: project,
      quiet: true,
      env: { ...env, PATH },
    })
    if (code !== 0 || (says !== undefined && !says.test(output))) {
      const end = output.trim().split('\n').slice(-30).join('\n')
      throw new Error(`${line.join(' ')} ended with ${code}:\n${end}`)
    }
  }
}

const { values, positionals } = parseArgs({
  options: {
    built: { type: 'boolean', default: false },
    as: { type: 'string' },
    help: { type: 'boolean', short: 'h' },
  },
  allowPositionals: true,
})
const alias = values.as ?? 'hearsay'
const unknown = positionals.find((name) => !(name in CASES))
if (values.help || unknown !== undefined) {
  if (unknown !== undefined) console.error(`there is no case '${unknown}'`)
  console.log(
    `npm run test:package -- toolchains [NAME... --built --as ALIAS]\n\n  ${Object.keys(CASES).join('\n  ')}`,
  )
  process.exit(unknown === undefined ? 0 : 2)
}

if (!values.built) await setup()
const { say, end } = tally()
const published = values.as === undefined ? 'hearsay' : '@hearsay-gossip/hearsay'
const { app } = await install(temporary('toolchains'), { name: published, alias })
for (const [name, { packages, installsItself, ...rest }] of Object.entries(CASES)) {
  if (positionals.length > 0 && !positionals.includes(name)) continue
  try {
    const project = await toolsOf(name, packages)
    if (!installsItself) putLibrary(app, project)
    await attempt(project, rest, installsItself ? 'hearsay' : alias)
    say(true, name)
  } catch (error) {
    say(false, `${name}: ${error.message}`)
  }
}
end()
