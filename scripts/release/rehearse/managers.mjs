// The package managers with which people install hearsay. Each installs it from a registry into an empty folder.
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { exampleFiles, runExamples } from '../../../__test__/package/packed.mjs'
import { run, tools } from '../../build/tools.mjs'

/** What the rehearsal fetches from npm, once. */
export const FETCHED = {
  verdaccio: '6.10.4',
  pnpm: '12',
  yarn: '1',
  '@yarnpkg/cli-dist': '4',
  [`@oven/bun-${process.platform === 'win32' ? 'windows' : process.platform}-${process.arch === 'arm64' ? 'aarch64' : process.arch}`]:
    '1',
}

/** The path of a program in an installed package. */
export function programOf(folder, name, program) {
  const home = join(folder, 'node_modules', name)
  const { bin } = JSON.parse(readFileSync(join(home, 'package.json'), 'utf8'))
  return join(home, typeof bin === 'string' ? bin : bin[program])
}

const YARN_4 = (url, linker) => ({
  '.yarnrc.yml': `npmRegistryServer: ${url}
unsafeHttpWhitelist: [127.0.0.1]
nodeLinker: ${linker}
enableGlobalCache: false
enableTelemetry: false
npmMinimalAgeGate: 0
globalFolder: .yarn/global
`,
  // Without a lock file of its own the folder would belong to a project above it.
  'yarn.lock': '',
})

/**
 * The installations: `add` is the command line, `files` are settings, and `node` runs a script if that is not Node.js itself.
 *
 * @param {string} fetched the folder with the packages of {@link FETCHED}
 * @param {string} url
 * @param {string} wanted such as `hearsay@0.1.0`
 */
export function managers(fetched, url, wanted) {
  const node = (name, program) => [process.execPath, programOf(fetched, name, program)]
  const yarn4 = node('@yarnpkg/cli-dist', 'yarn')
  const bun = Object.keys(FETCHED).find((name) => name.startsWith('@oven/')) ?? ''
  const bunFile = join(fetched, 'node_modules', bun, 'bin', process.platform === 'win32' ? 'bun.exe' : 'bun')
  // The `bin` of pnpm is a shell script unless its install script has run.
  const pnpm = [process.execPath, join(fetched, 'node_modules', 'pnpm', 'bin', 'pnpm.mjs')]
  const from = [wanted, '--registry', url]
  return {
    npm: { add: [...tools.npm, 'install', ...from, '--cache', '.cache', '--no-audit', '--no-fund'] },
    pnpm: { add: [...pnpm, 'add', ...from, '--store-dir', '.store'] },
    'Yarn 1': { add: [...node('yarn', 'yarn'), 'add', ...from, '--cache-folder', '.cache', '--no-lockfile'] },
    'Yarn 4': { add: [...yarn4, 'add', wanted], files: YARN_4(url, 'node-modules') },
    "Yarn 4 with Plug'n'Play": {
      add: [...yarn4, 'add', wanted],
      files: YARN_4(url, 'pnp'),
      node: [...yarn4, 'node'],
    },
    bun: { add: [bunFile, 'add', ...from, '--cache-dir', '.cache'] },
  }
}

/** Installs with one of them, and runs the examples. Returns what is wrong, and the binaries that were installed. */
export async function tryManager(folder, { add, files = {}, node }) {
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  writeFileSync(join(folder, 'package.json'), '{"name":"application","private":true}')
  for (const [name, text] of Object.entries(files)) writeFileSync(join(folder, name), text)
  const installed = await run(add, {
    quiet: true,
    cwd: folder,
    env: { npm_config_userconfig: join(folder, '.npmrc') },
  })
  if (installed.code !== 0) return { wrong: installed.output, binaries: [] }
  const { 'worker.mjs': _, ...examples } = exampleFiles()
  const failed = (await runExamples(folder, node, examples)).find(({ ok }) => !ok)
  if (failed !== undefined)
    return { wrong: `${failed.name} ended with ${failed.code}:\n${failed.output}`, binaries: [] }
  const modules = join(folder, 'node_modules')
  const found = existsSync(modules) ? readdirSync(modules, { recursive: true, encoding: 'utf8' }) : []
  const binaries = found.flatMap((path) => /hearsay\.([\w-]+)\.node$/.exec(path)?.[1] ?? [])
  return { binaries: [...new Set(binaries)] }
}
